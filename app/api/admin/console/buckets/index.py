"""Pages that list, create and delete buckets."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, Final
from urllib.parse import quote

from botocore.exceptions import BotoCoreError, ClientError
from flask import request

from app.api.admin.console.buckets.bucket_fields import HELPERS, Values, WrongField, entered, of_bucket
from app.api.admin.console.buckets.bucket_kinds import SETTINGS, Setting
from app.api.admin.console.buckets.bucket_settings import about_bucket, save_or_show, typed
from app.api.admin.console.buckets.own_buckets import listable_places
from app.api.admin.console.charts import usage_charts
from app.api.admin.console.objects.index import list_address
from app.api.admin.console.texts import say
from app.api.admin.console.visit import ApiError, Visit

_ROWS: Final = 100  # of one page
_FEW: Final = 10  # buckets that need no filter
_SORTS: Final = {"name": False, "objects": True, "bytes": True, "created": True}
"""Column -> whether the largest come first."""
_SPANS: Final = ("24h", "7d", "30d", "400d")


def show_buckets(visit: Visit) -> Any:
    """The buckets that the person may list; with ?new the form for a new one; ?open=BUCKET/FOLDER goes there. In the
    address: `sort`, `find` (a part of the name), and where the page begins: `after` a name, or `from` a row."""
    if "new" in request.args:
        return _new_page(visit)
    if place := request.args.get("open", "").strip().removeprefix("s3://").lstrip("/"):
        bucket, _, folder = place.partition("/")
        return visit.go(list_address(quote(bucket, safe=""), folder and f"{folder.removesuffix('/')}/"))
    wanted = request.args.get("find", "").strip().lower()
    sort = request.args.get("sort", "name")
    sort = sort if sort in _SORTS else "name"
    try:
        found, known, next_name = _buckets(visit, whole=sort != "name" or bool(wanted))
    except ClientError as error:
        if error.response["Error"]["Code"] != "AccessDenied":
            raise
        places = [(list_address(name, folder), f"{name}/{folder}") for name, folder, _ in listable_places(visit)]
        return visit.page("buckets/own.html", places=places)
    rows = [bucket for bucket in found if wanted in bucket["name"]]
    rows.sort(key=lambda bucket: bucket[sort] if known else bucket["name"], reverse=_SORTS[sort] and known)
    first = int(request.args["from"]) if request.args.get("from", "").isdecimal() else 0
    following = f"after={next_name}" if next_name else f"from={first + _ROWS}" if len(rows) > first + _ROWS else ""
    return visit.page(
        "buckets/list.html",
        buckets=rows[first : first + _ROWS],
        known=known,
        all=len(found),
        filters=bool(wanted) or "after" in request.args or len(found) > _FEW,
        owners=len({bucket["owner"] for bucket in found}) > 1,
        find=wanted,
        sort=sort,
        following=following,
    )


def _buckets(visit: Visit, whole: bool) -> tuple[Sequence[Mapping[str, Any]], bool, str]:
    """Buckets by name; whether their usage is known, which is for people who may ask the admin API; and the name after
    which the next page begins. `whole`: all of them, not a page."""
    try:
        if whole:
            return visit.admin_all("/v1/buckets")["buckets"], True, ""
        found = visit.admin("GET", f"/v1/buckets?after={quote(request.args.get('after', ''), safe='')}")
        return found["buckets"], True, found["next"]
    except ApiError as error:
        if error.status != 403:
            raise
    listed = visit.s3.list_buckets()["Buckets"]
    unknown = dict.fromkeys(("objects", "bytes", "owner", "versioning", "public"))
    return [{**unknown, "name": one["Name"], "created": one["CreationDate"].isoformat()} for one in listed], False, ""


def create_bucket(visit: Visit) -> Any:
    """Create a bucket, then set what the form says besides. What cannot be set is shown in its own form."""
    name = request.form.get("name", "").strip()
    options: dict[str, Any] = {"ObjectLockEnabledForBucket": True} if "lock" in request.form else {}
    changed: list[tuple[Setting, Values]] = []
    try:
        for setting in _offered(visit):
            values = entered(setting.fields, f"{setting.name}.")
            if any(values.values()):
                changed.append((setting, values))
        if _is_taken(visit, name):
            return _new_page(visit, WrongField("name", say("buckets.new.taken")))
        visit.s3.create_bucket(Bucket=name, **options)
    except WrongField as wrong:
        return _new_page(visit, wrong)
    except BotoCoreError:  # boto3 sends no such name
        return _new_page(visit, WrongField("name", say("buckets.new.bad_name")))
    except ClientError as error:
        about = error.response["Error"]
        text = say("buckets.new.bad_name") if about["Code"] == "InvalidBucketName" else about["Message"]
        return _new_page(visit, WrongField("name", text))
    refused = [page for setting, chosen in changed if (page := save_or_show(visit, name, setting, chosen))]
    return refused[0] if refused else visit.go(f"/console/buckets/{name}", "bucket_created")


def _is_taken(visit: Visit, name: str) -> bool:
    """CreateBucket can succeed for a bucket that the account has already, whose settings the form would then change."""
    try:
        return any(bucket["Name"] == name for bucket in visit.s3.list_buckets(Prefix=name, MaxBuckets=1)["Buckets"])
    except ClientError as error:
        if error.response["Error"]["Code"] != "AccessDenied":
            raise
    try:
        visit.s3.head_bucket(Bucket=name)
    except ClientError as error:
        return bool(error.response["ResponseMetadata"]["HTTPStatusCode"] == 403)
    return True


def _offered(visit: Visit) -> list[Setting]:
    return [setting for setting in SETTINGS if setting.new and setting.visible(visit)]


def _new_page(visit: Visit, wrong: WrongField | None = None) -> Any:
    offered = _offered(visit)
    sent = request.method == "POST"
    values: dict[str, Values] = {one.name: typed(one, f"{one.name}.") if sent else one.values({}) for one in offered}
    return visit.page(
        "buckets/new.html",
        settings=offered,
        values=values,
        wrong=wrong,
        form=defaultdict(str, request.form.items()),
        **HELPERS,
    )


@of_bucket
def show_end(visit: Visit, bucket: str) -> Any:
    """What is in the bucket, and the button that deletes it when it is empty."""
    return visit.page("buckets/delete.html", bucket=bucket, **_left(visit, bucket))


@of_bucket
def delete_bucket(visit: Visit, bucket: str) -> Any:
    """Delete an empty bucket."""
    try:
        visit.s3.delete_bucket(Bucket=bucket)
    except ClientError as error:
        if error.response["Error"]["Code"] != "BucketNotEmpty":
            raise
        return visit.page("buckets/delete.html", bucket=bucket, **_left(visit, bucket))
    return visit.go("/console/buckets", "bucket_deleted")


def _left(visit: Visit, bucket: str) -> dict[str, Any]:
    """Describe the remaining contents of a bucket.

    `held`: versions and delete markers; `uploads`: whether some are unfinished.
    """
    about = about_bucket(visit, bucket)
    versions = visit.s3.list_object_versions(Bucket=bucket, MaxKeys=1)
    uploads = visit.s3.list_multipart_uploads(Bucket=bucket, MaxUploads=1)
    return {
        "about": about,
        "held": bool(versions.get("Versions") or versions.get("DeleteMarkers")),
        "uploads": bool(uploads.get("Uploads")),
    }


@of_bucket
def show_usage(visit: Visit, bucket: str) -> Any:
    """Objects and bytes of the bucket over time."""
    span = request.args.get("last", "30d")
    span = span if span in _SPANS else "30d"
    usage = visit.admin("GET", f"/v1/buckets/{bucket}/usage?last={span}")
    about = visit.admin("GET", f"/v1/buckets/{bucket}")
    return visit.page(
        "buckets/usage.html", bucket=bucket, about=about, span=span, spans=_SPANS, charts=usage_charts(usage)
    )
