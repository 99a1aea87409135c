"""The paginated object list of a bucket."""

from collections.abc import Sequence
from typing import Any, Final
from urllib.parse import quote

from flask import request

from app.api.admin.console.objects import jobs, names
from app.api.admin.console.objects.listings import (
    ROWS,
    Found,
    Listed,
    Place,
    list_objects,
    list_versions,
    target_of,
    xml_of,
)
from app.api.admin.console.texts import texts_below
from app.api.admin.console.visit import ApiError, Visit

_MARK_CHARS_MAX: Final = 4_000  # of the earlier pages in an address
_SPARSE_PAGES_MAX: Final = 5  # a page of versions may hold nothing but old ones


def show_objects(visit: Visit, bucket: str) -> Any:
    """One level of folders. In the address: `prefix`, the folder; `begins`, how names in it begin; `after`, the marks
    of all pages up to this one; `deleted`, when deleted objects are listed too."""
    folder, begins = request.args.get("prefix", ""), request.args.get("begins", "")
    marks, deleted = request.args.getlist("after"), "deleted" in request.args
    place = Place(bucket, folder + begins, "/")
    mark = marks[-1] if marks else ""
    page = _latest_versions(visit, place, mark) if deleted else list_objects(visit, place, mark, ROWS)

    def address(marks: Sequence[str]) -> str:
        while sum(map(len, marks)) > _MARK_CHARS_MAX and len(marks) > 1:
            marks = marks[1:]
        return list_address(bucket, folder, begins, deleted, marks)

    return visit.page(
        "objects/list.html",
        bucket=bucket,
        folder=folder,
        begins=begins,
        deleted=deleted,
        versioned=versioning(visit, bucket) != "",
        page=page,
        first=address([]) if marks else "",
        previous=address(marks[:-1]) if marks else "",
        following=address([*marks, page.mark]) if page.mark else "",
        names=names,
        jobs=jobs.running(visit, bucket),
        texts=texts_below("objects.script"),
    )


def list_address(
    bucket: str, folder: str = "", begins: str = "", deleted: bool = False, marks: Sequence[str] = ()
) -> str:
    """The address of a list, with the parameters of `show_objects`."""
    query = [
        ("prefix", folder),
        ("begins", begins),
        ("deleted", "on" if deleted else ""),
        *(("after", m) for m in marks),
    ]
    text = "&".join(f"{name}={quote(value, safe='/')}" for name, value in query if value)
    return f"/console/buckets/{bucket}" + (f"?{text}" if text else "")


def versioning(visit: Visit, bucket: str) -> str:
    """Enabled, Suspended, or "" for a bucket that never had it, and for people who may not know."""
    try:
        answer = visit.send_to_s3("GET", target_of(bucket, "", "versioning"))
    except ApiError as error:
        if error.status == 403:
            return ""
        raise
    try:
        return xml_of(answer.read()).findtext("Status") or ""
    finally:
        answer.close()


def _latest_versions(visit: Visit, place: Place, mark: str) -> Listed:
    """A page of the latest versions and delete markers."""
    found, folders = list[Found](), list[str]()
    for _ in range(_SPARSE_PAGES_MAX):
        page = list_versions(visit, place, mark, ROWS)
        found += [each for each in page.found if each.latest]
        folders += page.folders
        mark = page.mark
        if not mark or len(found) + len(folders) >= ROWS // 2:
            break
    return Listed(found, folders, mark)
