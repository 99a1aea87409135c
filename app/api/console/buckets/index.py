"""Pages that list, create and delete buckets."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, Final
from urllib.parse import quote

from botocore.exceptions import BotoCoreError, ClientError
from flask import request

from app.api.console.buckets.bucket_fields import HELPERS, Values, WrongField, entered, of_bucket
from app.api.console.buckets.bucket_kinds import SETTINGS, BucketSetting
from app.api.console.buckets.bucket_settings import about_bucket, save_or_show, typed
from app.api.console.charts import usage_charts
from app.api.console.context import ApiError, ConsoleContext
from app.api.console.objects.index import list_address, show_places
from app.api.console.objects.places import listable_places
from app.api.console.texts import say

_ROWS: Final = 100  # of one page
_FEW: Final = 10  # buckets that need no filter
_SORTS: Final = {"name": False, "objects": True, "bytes": True, "created": True}
"""Column -> whether the largest come first."""
_SPANS: Final = ("24h", "7d", "30d", "400d")


def start_address(console: ConsoleContext) -> str:
    """The user's only bucket or folder; otherwise the list of buckets."""
    places = [] if console.rights.anywhere("ListAllMyBuckets") else listable_places(console)
    return list_address(places[0].bucket, places[0].prefix) if len(places) == 1 else "/console/buckets"


def show_buckets(console: ConsoleContext) -> Any:
    """The buckets that the person may list; with ?new the form for a new one; ?open=BUCKET/FOLDER goes there. In the
    address: `sort`, `find` (a part of the name), and where the page begins: `after` a name, or `from` a row."""
    if "new" in request.args:
        return _new_page(console)
    if place := request.args.get("open", "").strip().removeprefix("s3://").lstrip("/"):
        bucket, _, folder = place.partition("/")
        return console.go(list_address(quote(bucket, safe=""), folder and f"{folder.removesuffix('/')}/"))
    wanted = request.args.get("find", "").strip().lower()
    sort = request.args.get("sort", "name")
    sort = sort if sort in _SORTS else "name"
    try:
        found, known, next_name = _buckets(console, whole=sort != "name" or bool(wanted))
    except ClientError as error:
        if error.response["Error"]["Code"] != "AccessDenied":
            raise
        return show_places(console, listable_places(console))
    rows = [bucket for bucket in found if wanted in bucket["name"]]
    rows.sort(key=lambda bucket: bucket[sort] if known else bucket["name"], reverse=_SORTS[sort] and known)
    first = int(request.args["from"]) if request.args.get("from", "").isdecimal() else 0
    following = f"after={next_name}" if next_name else f"from={first + _ROWS}" if len(rows) > first + _ROWS else ""
    shown, folders = rows[first : first + _ROWS], [place for place in listable_places(console) if place.prefix]
    listable = console.rights.among("ListBucket", [bucket["name"] for bucket in shown])
    return console.page(
        "buckets/list.html",
        buckets=shown,
        folders=folders,
        listable=listable | {place.bucket for place in folders},
        known=known,
        all=len(found),
        filters=bool(wanted) or "after" in request.args or len(found) > _FEW,
        owners=len({bucket["owner"] for bucket in found}) > 1,
        find=wanted,
        sort=sort,
        following=following,
    )


def with_counted_objects(bucket: Mapping[str, Any]) -> Mapping[str, Any]:
    """A bucket of GET /v1/buckets. `is_counted`: its `objects` do not include delete markers."""
    counted = bucket.get("objects_without_markers")
    return {**bucket, "objects": bucket["objects"] if counted is None else counted, "is_counted": counted is not None}


def _buckets(console: ConsoleContext, whole: bool) -> tuple[Sequence[Mapping[str, Any]], bool, str]:
    """Buckets by name; whether their usage is known, which is for users who may ask the admin API; and the name after
    which the next page begins. `whole`: all of them, not a page."""
    try:
        if whole:
            return list(map(with_counted_objects, console.admin_all("/v1/buckets?count=true")["buckets"])), True, ""
        found = console.admin("GET", f"/v1/buckets?count=true&after={quote(request.args.get('after', ''), safe='')}")
        return list(map(with_counted_objects, found["buckets"])), True, found["next"]
    except ApiError as error:
        if error.status != 403:
            raise
    listed = console.s3.list_buckets()["Buckets"]
    unknown = dict.fromkeys(("objects", "bytes", "owner", "versioning", "public"))
    return [{**unknown, "name": one["Name"], "created": one["CreationDate"].isoformat()} for one in listed], False, ""


def create_bucket(console: ConsoleContext) -> Any:
    """Create a bucket, then set what the form says besides. A setting that cannot be set is shown in its own form."""
    name = request.form.get("name", "").strip()
    options: dict[str, Any] = {"ObjectLockEnabledForBucket": True} if "lock" in request.form else {}
    changed: list[tuple[BucketSetting, Values]] = []
    try:
        for setting in _offered(console):
            values = entered(setting.fields, f"{setting.name}.")
            if any(values.values()):
                changed.append((setting, values))
        if _is_taken(console, name):
            return _new_page(console, WrongField("name", say("buckets.new.taken")))
        console.s3.create_bucket(Bucket=name, **options)
    except WrongField as wrong:
        return _new_page(console, wrong)
    except BotoCoreError:  # boto3 sends no such name
        return _new_page(console, WrongField("name", say("buckets.new.bad_name")))
    except ClientError as error:
        about = error.response["Error"]
        text = say("buckets.new.bad_name") if about["Code"] == "InvalidBucketName" else about["Message"]
        return _new_page(console, WrongField("name", text))
    refused = [page for setting, chosen in changed if (page := save_or_show(console, name, setting, chosen))]
    return refused[0] if refused else console.go(f"/console/buckets/{name}", "bucket_created")


def _is_taken(console: ConsoleContext, name: str) -> bool:
    """CreateBucket can succeed for a bucket that the account has already, whose settings the form would then change."""
    try:
        return any(bucket["Name"] == name for bucket in console.s3.list_buckets(Prefix=name, MaxBuckets=1)["Buckets"])
    except ClientError as error:
        if error.response["Error"]["Code"] != "AccessDenied":
            raise
    try:
        console.s3.head_bucket(Bucket=name)
    except ClientError as error:
        return bool(error.response["ResponseMetadata"]["HTTPStatusCode"] == 403)
    return True


def _offered(console: ConsoleContext) -> list[BucketSetting]:
    offered = [setting for setting in SETTINGS if setting.new and setting.visible(console)]
    return [setting for setting in offered if console.rights.setting("Put", "", setting.subresource)]


def _new_page(console: ConsoleContext, wrong: WrongField | None = None) -> Any:
    offered = _offered(console)
    sent = request.method == "POST"
    values: dict[str, Values] = {one.name: typed(one, f"{one.name}.") if sent else one.values({}) for one in offered}
    return console.page(
        "buckets/new.html",
        settings=offered,
        values=values,
        wrong=wrong,
        form=defaultdict(str, request.form.items()),
        **HELPERS,
    )


@of_bucket
def show_end(console: ConsoleContext, bucket: str) -> Any:
    """The contents of the bucket, and the button that deletes it when it is empty."""
    return console.page("buckets/delete.html", bucket=bucket, **_left(console, bucket))


@of_bucket
def delete_bucket(console: ConsoleContext, bucket: str) -> Any:
    """Delete an empty bucket."""
    try:
        console.s3.delete_bucket(Bucket=bucket)
    except ClientError as error:
        if error.response["Error"]["Code"] != "BucketNotEmpty":
            raise
        left = _left(console, bucket)
        if not left["held"] and not left["uploads"]:
            raise
        return console.page("buckets/delete.html", bucket=bucket, **left)
    return console.go("/console/buckets", "bucket_deleted")


def _left(console: ConsoleContext, bucket: str) -> dict[str, Any]:
    """Describe the remaining contents of a bucket.

    `held`: versions and delete markers; `uploads`: whether some are unfinished.
    """
    about = about_bucket(console, bucket)
    can, s3 = console.rights.at(bucket), console.s3
    versions = s3.list_object_versions(Bucket=bucket, MaxKeys=1) if can["ListBucketVersions"] else {}
    uploads = s3.list_multipart_uploads(Bucket=bucket, MaxUploads=1) if can["ListBucketMultipartUploads"] else {}
    return {
        "about": about,
        "held": bool(versions.get("Versions") or versions.get("DeleteMarkers")),
        "uploads": bool(uploads.get("Uploads")),
    }


@of_bucket
def show_usage(console: ConsoleContext, bucket: str) -> Any:
    """Objects and bytes of the bucket over time."""
    span = request.args.get("last", "30d")
    span = span if span in _SPANS else "30d"
    usage = console.admin("GET", f"/v1/buckets/{bucket}/usage?last={span}")
    about = console.admin("GET", f"/v1/buckets/{bucket}")
    return console.page(
        "buckets/usage.html", bucket=bucket, about=about, span=span, spans=_SPANS, charts=usage_charts(usage)
    )
