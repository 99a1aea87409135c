"""Handler of RestoreObject."""

from app.api.s3.request import S3Request, version_header
from app.api.wsgi import Response
from app.core import limits
from app.core.s3.tiers import parse_restore_request
from app.services.tiering.restore import ObjectRestorer


class RestoreHandlers:
    def __init__(self, restoring: ObjectRestorer) -> None:
        self._restoring = restoring

    def restore_object(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_RestoreObject.html"""
        days = parse_restore_request(request.document(limits.XML_BYTES_MAX))
        result = self._restoring.restore(request.call, request.target(), days)
        return Response(200 if result.was_here else 202, version_header(result.response_version_id))
