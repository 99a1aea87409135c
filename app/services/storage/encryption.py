"""The data key of every encrypted version and upload: created for writes, unwrapped for reads.

A write is encrypted as the request says, otherwise by the bucket's default encryption, otherwise not at all. A data
key is bound to its bucket and object key. Customer-provided keys (SSE-C) are read from the request's headers and
never stored. See docs/internals/encryption.md.
"""

from collections.abc import Callable
from hmac import compare_digest
from typing import Final, NamedTuple

from app.core.cluster import ClusterState
from app.core.encryption import (
    KEY_BYTES,
    SEAL_ID_BYTES,
    DataKey,
    KeyBinding,
    unwrap_data_key,
    wrap_data_key,
    wrapping_version,
    xor_ids,
)
from app.core.errors import S3Error
from app.core.model import Bucket, BucketId, Encryption, SealOrigin, Upload, Version
from app.core.policy.document import ANONYMOUS
from app.core.s3.encryption import (
    COPY_SOURCE_KEY_PREFIX,
    CUSTOMER_KEY_PREFIX,
    ENCRYPTION_CONFIG,
    KMS_SCHEMES,
    SSE_C,
    SSE_S3,
    CustomerKey,
    DefaultEncryption,
    EncryptionRequest,
    RequestedEncryption,
    default_encryption,
    parse_customer_key,
)
from app.services.context import RequestContext
from app.services.kms import Keyring, WrappingKey

_NO_DEFAULT: Final = DefaultEncryption()
_NO_REQUESTED_ENCRYPTION: Final = RequestedEncryption("")


class OpenedEncryption(NamedTuple):
    """An encryption and its plaintext data key. `encryption` is stored with the version; ObjectWriter.write encrypts
    with `data_key`."""

    encryption: Encryption
    data_key: DataKey

    def etag(self, md5: bytes) -> str:
        """The ETag of a body with this MD5. Only with SSE-S3 is it the MD5 itself.

        https://docs.aws.amazon.com/AmazonS3/latest/API/API_Object.html (ETag)
        """
        return md5.hex() if self.encryption.scheme == SSE_S3 else self.data_key.etag(md5)


def etag(sealed: OpenedEncryption | None, md5: bytes) -> str:
    """The ETag of a body with this MD5, encrypted or not."""
    return md5.hex() if sealed is None else sealed.etag(md5)


class ObjectEncryption:
    """One per worker process. `random(n)`: n unpredictable bytes. `over_http`: SSE-C is accepted without TLS."""

    def __init__(self, keyring: Keyring, random: Callable[[int], bytes], over_http: bool = False) -> None:
        self._keyring = keyring
        self._random = random
        self._over_http = over_http

    def with_keys_of(self, state: ClusterState) -> "ObjectEncryption":
        """For the versions of a backup with this control state."""
        return ObjectEncryption(self._keyring.of_state(state), self._random)

    def for_new_object(
        self, call: RequestContext, bucket: Bucket, key: bytes, request: EncryptionRequest | None
    ) -> OpenedEncryption | None:
        """The encryption of a new version or upload, None for plaintext.

        Raises InvalidArgument and other errors of malformed headers, InvalidRequest (SSE-C without TLS), AccessDenied
        (SSE-C blocked by the bucket, or SSE-KMS requested anonymously), KMS.*.
        """
        document = bucket.configs.get(ENCRYPTION_CONFIG)
        if request is None and document is None:
            return None
        default = _NO_DEFAULT if document is None else default_encryption(document)
        requested = _NO_REQUESTED_ENCRYPTION if request is None else request.parse()
        if requested.customer is not None:
            if default.blocks_customer_keys:
                raise S3Error("AccessDenied", reason="the bucket blocks SSE-C")
            return self._begin_customer(call, bucket.bucket_id, key, requested.customer)
        scheme = requested.scheme or default.scheme
        if scheme in KMS_SCHEMES:
            _refuse_anonymous(call)
            return self._begin_kms(bucket, key, requested._replace(scheme=scheme), default)
        if scheme == SSE_S3:
            return self._seal(
                self._keyring.server_key(), KeyBinding(SSE_S3, bucket.bucket_id, key), Encryption(SSE_S3, b"")
            )
        return None

    def _begin_customer(
        self, call: RequestContext, bucket_id: BucketId, key: bytes, customer: CustomerKey
    ) -> OpenedEncryption:
        self._check_secure(call)
        encryption = Encryption(SSE_C, b"", key_md5=customer.md5)
        return self._seal(WrappingKey(customer.key, 0, ""), KeyBinding(SSE_C, bucket_id, key), encryption)

    def _begin_kms(
        self, bucket: Bucket, key: bytes, requested: RequestedEncryption, default: DefaultEncryption
    ) -> OpenedEncryption:
        """The bucket's default fills in what the request leaves open; its key applies only if both name the same
        scheme."""
        same_scheme = requested.scheme == default.scheme
        wrapping = self._keyring.kms_key_for(
            requested.key_name or (default.key_name if same_scheme else ""), bucket.owner
        )
        bucket_key = default.bucket_key if requested.bucket_key is None else requested.bucket_key
        encryption = Encryption(requested.scheme, b"", wrapping.arn, context=requested.context, bucket_key=bucket_key)
        return self._seal(wrapping, KeyBinding(requested.scheme, bucket.bucket_id, key, requested.context), encryption)

    def _seal(self, wrapping: WrappingKey, binding: KeyBinding, encryption: Encryption) -> OpenedEncryption:
        data_key = self._random(KEY_BYTES)
        wrapped = wrap_data_key(wrapping.material, wrapping.version, binding, self._random(SEAL_ID_BYTES), data_key)
        return OpenedEncryption(encryption._replace(wrapped=wrapped, origin=None), DataKey(data_key, binding.bucket_id))

    # --- reading

    def open_data_key(self, call: RequestContext, version: Version, copy_source: bool = False) -> DataKey | None:
        """The data key to read a version with, None for plaintext. `copy_source`: the SSE-C key is in the headers for
        a copy's source.

        Raises InvalidRequest (SSE-C key missing, or not applicable), AccessDenied (wrong SSE-C key, or an anonymous
        caller and SSE-KMS), KMS.*, Corrupt.
        """
        customer = parse_customer_key(
            call.facts.headers, COPY_SOURCE_KEY_PREFIX if copy_source else CUSTOMER_KEY_PREFIX
        )
        encryption = version.attributes.encryption
        if encryption is None or encryption.scheme != SSE_C:
            if customer is not None:
                raise S3Error("InvalidRequest", "The encryption parameters are not applicable to this object.")
            if encryption is None:
                return None
        elif customer is None:
            text = "The object was stored using a form of Server Side Encryption. The correct parameters must be "
            raise S3Error("InvalidRequest", text + "provided to retrieve the object.")
        else:
            self._check_secure(call)
            if not _is_key_of(encryption, customer):
                text = "Requests specifying Server Side Encryption with Customer provided keys must provide the "
                raise S3Error("AccessDenied", text + "correct secret key.")
        if encryption.scheme in KMS_SCHEMES:
            _refuse_anonymous(call)
        data_key = self._data_key(encryption, version.bucket_id, version.key, customer)
        return DataKey(data_key, version.bucket_id, encryption.origin)

    def stored_data_key(self, version: Version) -> DataKey:
        """The data key of a version under SSE-S3 or SSE-KMS, for checks. Raises KMS.*, Corrupt."""
        encryption = version.attributes.encryption
        assert encryption is not None
        return DataKey(
            self._data_key(encryption, version.bucket_id, version.key, None), version.bucket_id, encryption.origin
        )

    def check_customer_key(self, call: RequestContext, version: Version, copy_source: bool = False) -> None:
        """Check the SSE-C headers of a request for metadata only. Raises as `open_data_key`, but needs no KMS key."""
        encryption = version.attributes.encryption
        if encryption is None or encryption.scheme == SSE_C:
            self.open_data_key(call, version, copy_source)
        elif (
            parse_customer_key(call.facts.headers, COPY_SOURCE_KEY_PREFIX if copy_source else CUSTOMER_KEY_PREFIX)
            is not None
        ):
            raise S3Error("InvalidRequest", "The encryption parameters are not applicable to this object.")

    def require_key(self, version: Version) -> None:
        """Check that the data key can be unwrapped, except with SSE-C. Raises KMS.*, Corrupt."""
        encryption = version.attributes.encryption
        if encryption is not None and encryption.scheme != SSE_C:
            self._data_key(encryption, version.bucket_id, version.key, None)

    def for_renamed_object(self, version: Version, bucket: Bucket, key: bytes) -> OpenedEncryption | None:
        """The same encryption for another key of the bucket, with a new data key; None for plaintext. Raises
        InvalidRequest for SSE-C, because a rename carries no customer key; AccessDenied, KMS.*."""
        encryption = version.attributes.encryption
        if encryption is None:
            return None
        if encryption.scheme == SSE_C:
            raise S3Error("InvalidRequest", "Objects encrypted with customer-provided keys cannot be renamed.")
        is_sse_s3 = encryption.scheme == SSE_S3
        wrapping = (
            self._keyring.server_key() if is_sse_s3 else self._keyring.kms_key_for(encryption.key_id, bucket.owner)
        )
        return self._seal(
            wrapping, KeyBinding(encryption.scheme, version.bucket_id, key, encryption.context), encryption
        )

    def for_shared_frames(self, source: Version, bucket: Bucket, key: bytes, ref_mask: bytes) -> Encryption | None:
        """The encryption of a version of `key` that has the stored bytes of `source`, None for plaintext. The id of
        each of its contents is that of the source's XOR `ref_mask`. Raises AccessDenied, KMS.*, Corrupt."""
        encryption, bucket_id = source.attributes.encryption, bucket.bucket_id
        if encryption is None:
            return None
        origin = encryption.origin or SealOrigin(source.bucket_id, bytes(len(ref_mask)))
        origin = origin._replace(ref_mask=xor_ids(origin.ref_mask, ref_mask))
        if (bucket_id, key) == (source.bucket_id, source.key):
            return encryption._replace(origin=origin)
        if encryption.scheme == SSE_C:
            return encryption._replace(origin=origin._replace(key=origin.key or source.key))
        data_key = self._data_key(encryption, source.bucket_id, source.key, None)
        is_sse_s3 = encryption.scheme == SSE_S3
        wrapping = (
            self._keyring.server_key() if is_sse_s3 else self._keyring.kms_key_for(encryption.key_id, bucket.owner)
        )
        binding = KeyBinding(encryption.scheme, bucket_id, key, encryption.context)
        wrapped = wrap_data_key(wrapping.material, wrapping.version, binding, self._random(SEAL_ID_BYTES), data_key)
        return encryption._replace(wrapped=wrapped, origin=origin)

    def under_first_material(self, version: Version, key_name: str) -> Encryption:
        """The encryption of a version under SSE-S3 or SSE-KMS, with its data key wrapped by the oldest material of the
        server's key, or of this KMS key. Raises KMS.*, Corrupt."""
        encryption = version.attributes.encryption
        assert encryption is not None
        data_key = self._data_key(encryption, version.bucket_id, version.key, None)
        if encryption.scheme == SSE_S3:
            material = self._keyring.server_key_version(0)
        else:
            material = self._keyring.kms_key_version(key_name, 0)
            encryption = encryption._replace(key_id=key_name)
        binding = KeyBinding(encryption.scheme, version.bucket_id, version.key, encryption.context)
        return encryption._replace(wrapped=wrap_data_key(material, 0, binding, self._random(SEAL_ID_BYTES), data_key))

    # --- uploads

    def for_part(self, call: RequestContext, upload: Upload) -> OpenedEncryption | None:
        """The upload's encryption, for one of its parts. Encryption headers of a part other than SSE-C's are ignored.
        Raises InvalidRequest unless the part has the SSE-C key that the upload was created with; KMS.*."""
        encryption = upload.attributes.encryption
        customer = parse_customer_key(call.facts.headers, CUSTOMER_KEY_PREFIX)
        if customer is not None and (encryption is None or encryption.scheme != SSE_C):
            text = "The multipart upload initiate did not request encryption. Please resend the request without "
            raise S3Error("InvalidRequest", text + "sending encryption parameters.")
        if encryption is None:
            return None
        if encryption.scheme == SSE_C:
            if customer is None:
                text = "The multipart upload initiate requested encryption. Subsequent part requests must include the "
                raise S3Error("InvalidRequest", text + "appropriate encryption parameters.")
            self._check_secure(call)
            if not _is_key_of(encryption, customer):
                text = "The provided encryption parameters did not match the ones used originally."
                raise S3Error("InvalidRequest", text)
        data_key = self._data_key(encryption, upload.bucket_id, upload.key, customer)
        return OpenedEncryption(encryption, DataKey(data_key, upload.bucket_id, encryption.origin))

    def check_completion(self, call: RequestContext, upload: Upload) -> None:
        """Check that the upload's key can be used, so that an unreadable object replaces no other. An SSE-C key is
        required only if the upload was created with a checksum algorithm. Raises as `for_part`.

        https://docs.aws.amazon.com/AmazonS3/latest/API/API_CompleteMultipartUpload.html
        """
        encryption = upload.attributes.encryption
        if encryption is None:
            return
        if encryption.scheme != SSE_C:
            self._data_key(encryption, upload.bucket_id, upload.key, None)
        elif upload.checksum_algorithm or parse_customer_key(call.facts.headers, CUSTOMER_KEY_PREFIX) is not None:
            self.for_part(call, upload)

    # --- unwrapping data keys

    def _data_key(self, encryption: Encryption, bucket_id: BucketId, key: bytes, customer: CustomerKey | None) -> bytes:
        if encryption.origin is not None and encryption.origin.key:
            bucket_id, key = encryption.origin.bucket_id, encryption.origin.key
        binding = KeyBinding(encryption.scheme, bucket_id, key, encryption.context)
        if customer is not None:
            # The key's MD5 was checked, so a failure here means damaged metadata.
            return unwrap_data_key(customer.key, binding, encryption.wrapped)
        version = wrapping_version(encryption.wrapped)
        if encryption.scheme == SSE_S3:
            material = self._keyring.server_key_version(version)
        else:
            material = self._keyring.kms_key_version(encryption.key_id, version)
        return unwrap_data_key(material, binding, encryption.wrapped)

    def _check_secure(self, call: RequestContext) -> None:
        if not call.facts.secure and not self._over_http:
            text = "Requests specifying Server Side Encryption with Customer provided keys must be made over a secure "
            raise S3Error("InvalidRequest", text + "connection.")


def _is_key_of(encryption: Encryption, customer: CustomerKey) -> bool:
    return compare_digest(customer.md5, encryption.key_md5)


def _refuse_anonymous(call: RequestContext) -> None:
    """KMS keys are used only for signed requests, even on public buckets. Raises AccessDenied.

    https://docs.aws.amazon.com/AmazonS3/latest/userguide/UsingKMSEncryption.html
    """
    if call.caller.principal is ANONYMOUS:
        raise S3Error("AccessDenied", reason="anonymous callers cannot use KMS keys")
