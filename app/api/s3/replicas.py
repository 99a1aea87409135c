"""Handlers of requests by which another ZapFS server replicates versions to this one. They are S3 requests with one
additional header (REPLICA_HEADER); without it the ordinary handlers respond."""

from collections.abc import Callable, Mapping

from app.api.s3.request import Handler, S3Request, no_content, version_header, xml_response
from app.api.wsgi import Response
from app.core import checksums, limits
from app.core.callbacks import do_nothing
from app.core.errors import PlaceTaken
from app.core.s3.headers import parse_object_tags, parse_write_options
from app.core.s3.multipart import upload_id_text
from app.core.s3.replication import REPLICA_HEADER, REPLICAS_HEADER, ReplicaFacts, parse_replica_header
from app.core.s3.versions import version_text
from app.core.s3.xml import Writer
from app.services.context import ObjectRef
from app.services.replication.config import ReplicationSettings
from app.services.replication.receiver import Replicas
from app.services.s3.multipart import MultipartUploads, UploadTarget
from app.services.s3.objects import Objects

ReplicaHandler = Callable[[S3Request, ObjectRef, ReplicaFacts], Response]


class ReplicaHandlers:
    def __init__(self, replicas: Replicas, objects: Objects, multipart: MultipartUploads) -> None:
        self._replicas = replicas
        self._objects = objects
        self._multipart = multipart

    def beside(self, ordinary: Mapping[str, Handler]) -> dict[str, Handler]:
        """Handlers that serve replicas here, and every other request as `ordinary` does."""
        own = {
            "PutObject": self._put,
            "CreateMultipartUpload": self._create_upload,
            "CompleteMultipartUpload": self._complete_upload,
            "DeleteObject": self._put_marker,
            "PutObjectTagging": self._change,
        }
        versioning = ordinary["GetBucketVersioning"]

        def get_versioning(request: S3Request) -> Response:
            response = versioning(request)
            if self._replicas.are_kept:
                response.headers.append((REPLICAS_HEADER, "1"))
            return response

        return {name: self._choose(handler, ordinary[name]) for name, handler in own.items()} | {
            "GetBucketVersioning": get_versioning
        }

    def _choose(self, replicated: ReplicaHandler, ordinary: Handler) -> Handler:
        def handle(request: S3Request) -> Response:
            if REPLICA_HEADER not in request.headers:
                return ordinary(request)
            facts, target = parse_replica_header(request.headers[REPLICA_HEADER]), request.target()
            try:
                return replicated(request, target, facts)
            except PlaceTaken as taken:
                raise self._replicas.taken_error(target, facts, taken) from taken

        return handle

    def _put(self, request: S3Request, target: ObjectRef, facts: ReplicaFacts) -> Response:
        options = parse_write_options(request.headers, request.call.date.trusted_ms)
        call, options = self._replicas.receive(request.call, target, options, facts)
        version, version_id = self._objects.put(call, target, options, request.upload_body(do_nothing))
        return Response(200, [("ETag", f'"{version.etag}"'), *version_header(version_id)])

    def _create_upload(self, request: S3Request, target: ObjectRef, facts: ReplicaFacts) -> Response:
        options = parse_write_options(request.headers, request.call.date.trusted_ms)
        call, options = self._replicas.receive(request.call, target, options, facts)
        upload = self._multipart.create(call, target, options, *checksums.parse_multipart_checksum(request.headers))
        writer = Writer("InitiateMultipartUploadResult")
        writer.text("Bucket", target.bucket)
        writer.key("Key", target.key, url=False)
        writer.text("UploadId", upload_id_text(upload.upload_id))
        return xml_response(writer)

    def _complete_upload(self, request: S3Request, target: ObjectRef, facts: ReplicaFacts) -> Response:
        options = parse_write_options({}, request.call.date.trusted_ms)
        upload = UploadTarget(target, request.parameters["uploadId"])
        keys = self._multipart.keys_of(upload)
        call, options = self._replicas.receive(request.call, target, options, facts, keys)
        document = request.document(limits.XML_COMPLETE_BYTES_MAX, checksum_is_of_body=False)
        requested = self._multipart.parse_requested_parts(document)
        version, version_id = self._multipart.complete(call, upload, requested, origin=options.origin)
        writer = Writer("CompleteMultipartUploadResult")
        writer.text("Bucket", target.bucket)
        writer.key("Key", target.key, url=False)
        writer.text("ETag", f'"{version.etag}"')
        return xml_response(writer, version_header(version_id))

    def _put_marker(self, request: S3Request, target: ObjectRef, facts: ReplicaFacts) -> Response:
        marker = self._replicas.place_marker(request.call, target, facts)
        return no_content([("x-amz-delete-marker", "true"), ("x-amz-version-id", version_text(marker))])

    def _change(self, request: S3Request, target: ObjectRef, facts: ReplicaFacts) -> Response:
        tags = parse_object_tags(request.document(limits.XML_BYTES_MAX))
        version = self._replicas.change(request.call, target, tags, facts)
        return Response(200, version_header(version_text(version)))


class ReplicationHandlers:
    def __init__(self, settings: ReplicationSettings) -> None:
        self._settings = settings

    def by_operation(self) -> dict[str, Handler]:
        """The handlers of operations that change the configuration."""
        return {
            "DeleteBucketReplication": self.delete_bucket_replication,
            "PutBucketReplication": self.put_bucket_replication,
        }

    def put_bucket_replication(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketReplication.html"""
        self._settings.put(request.call, request.bucket_ref(), lambda: request.document(limits.XML_BYTES_MAX))
        return Response(200)

    def delete_bucket_replication(self, request: S3Request) -> Response:
        """https://docs.aws.amazon.com/AmazonS3/latest/API/API_DeleteBucketReplication.html"""
        self._settings.delete(request.call, request.bucket_ref())
        return no_content()
