"""S3's error codes, the errors of stores, and refused administrative commands.

Adapters translate driver errors into the five store errors, whose names also travel between nodes. Every other
exception is a bug.

https://docs.aws.amazon.com/AmazonS3/latest/API/ErrorResponses.html
"""

from collections.abc import Callable, Mapping
from typing import Final, TypeVar

T = TypeVar("T")

S3_ERRORS: Mapping[str, tuple[int, str]] = {
    "AccessControlListNotSupported": (400, "The bucket does not allow ACLs"),
    "AccessDenied": (403, "Access Denied"),
    "AccessForbidden": (403, "Access Forbidden"),
    "AuthorizationHeaderMalformed": (400, "The authorization header you provided is invalid."),
    "AuthorizationQueryParametersError": (400, "The authorization query parameters you provided are invalid."),
    "BadDigest": (400, "The Content-MD5 or checksum value you specified did not match what the server received."),
    "BadRequest": (400, "Bad Request"),
    "BucketAlreadyExists": (
        409,
        "The requested bucket name is not available. The bucket namespace is shared by all users of the system. "
        "Select a different name and try again.",
    ),
    "BucketAlreadyOwnedByYou": (
        409,
        "Your previous request to create the named bucket succeeded and you already own it.",
    ),
    "BucketNotEmpty": (409, "The bucket you tried to delete is not empty."),
    "ConditionalRequestConflict": (
        409,
        "The object was written or deleted after this upload began, so its condition cannot be met. Start a new "
        "upload.",
    ),
    "CrossLocationLoggingProhibitted": (403, "Cross S3 location logging not allowed."),
    "EntityTooLarge": (400, "Your proposed upload exceeds the maximum allowed object size."),
    "EntityTooSmall": (400, "Your proposed upload is smaller than the minimum allowed object size."),
    "ExpiredBearerToken": (401, "The bearer token has expired."),
    "ExpiredToken": (400, "The provided token has expired."),
    "IdMismatch": (400, "Document ID does not match the specified configuration ID."),
    "IdempotencyParameterMismatch": (
        400,
        "Parameters on this idempotent request are inconsistent with parameters used in previous request(s).",
    ),
    "IllegalLocationConstraintException": (
        400,
        "The specified location constraint is incompatible for the region specific endpoint this request was sent to.",
    ),
    "IllegalVersioningConfigurationException": (
        400,
        "The versioning configuration specified in the request is invalid.",
    ),
    "IncompleteBody": (
        400,
        "You did not provide the number of bytes specified by the Content-Length HTTP header.",
    ),
    "InsufficientStorage": (507, "There is not enough free space to store this object."),
    "InternalError": (500, "We encountered an internal error. Please try again."),
    "InvalidAccessKeyId": (403, "The AWS Access Key Id you provided does not exist in our records."),
    "InvalidArgument": (400, "Invalid Argument"),
    "InvalidBucketAclWithBlockPublicAccessError": (
        400,
        "Bucket cannot have public ACLs set with BlockPublicAccess enabled",
    ),
    "InvalidBucketAclWithObjectOwnership": (
        400,
        "Bucket cannot have ACLs set with ObjectOwnership's BucketOwnerEnforced setting",
    ),
    "InvalidBucketOwnerAWSAccountID": (
        400,
        "The value of the expected bucket owner parameter must be an AWS account id: 12 digits.",
    ),
    "InvalidBucketState": (409, "The request is not valid for the current state of the bucket."),
    "InvalidBucketName": (400, "The specified bucket is not valid."),
    "InvalidChunkSizeError": (403, "Only the last chunk is allowed to have a size less than 8192 bytes"),
    "InvalidDigest": (400, "The Content-MD5 or checksum value you specified is not valid."),
    "InvalidEncryptionAlgorithmError": (
        400,
        "The encryption request that you specified is not valid. The valid value is AES256.",
    ),
    "InvalidLocationConstraint": (400, "The specified location constraint is not valid."),
    "InvalidObjectState": (403, "The operation is not valid for the current state of the object."),
    "InvalidPart": (
        400,
        "One or more of the specified parts could not be found. The part may not have been uploaded, or the "
        "specified entity tag may not match the part's entity tag.",
    ),
    "InvalidPartNumber": (416, "The requested partnumber is not satisfiable"),
    "InvalidPartOrder": (
        400,
        "The list of parts was not in ascending order. The parts list must be specified in order by part number.",
    ),
    "InvalidPolicyDocument": (
        400,
        "The content of the form does not meet the conditions specified in the policy document.",
    ),
    "InvalidRange": (416, "The requested range is not satisfiable"),
    "InvalidRequest": (400, "Invalid Request"),
    "InvalidRetentionPeriod": (400, "Default retention period must be a positive integer value."),
    "InvalidS3DestinationBucket": (400, "The destination bucket is not valid."),
    "InvalidStorageClass": (400, "The storage class you specified is not valid."),
    "InvalidTag": (400, "The tag provided was not a valid tag."),
    "InvalidTargetBucketForLogging": (
        400,
        "The target bucket for logging does not exist, is not owned by you, or does not have the appropriate grants "
        "for the log-delivery group.",
    ),
    "InvalidBearerToken": (401, "The bearer token is not valid."),
    "InvalidToken": (400, "The provided token is malformed or otherwise not valid."),
    "InvalidURI": (400, "Couldn't parse the specified URI."),
    "InvalidWriteOffset": (400, "The write offset value that you specified does not match the current object size."),
    "KeyTooLongError": (400, "Your key is too long"),
    "KMS.DisabledException": (400, "The KMS key is disabled."),
    "KMS.KMSInvalidStateException": (400, "The KMS key is not in a state in which it can be used."),
    "KMS.NotFoundException": (400, "The KMS key does not exist."),
    "MalformedACLError": (
        400,
        "The XML you provided was not well-formed or did not validate against our published schema",
    ),
    "MalformedPolicy": (400, "Policies must be valid JSON and the first byte must be '{'"),
    "MalformedPOSTRequest": (400, "The body of your POST request is not well-formed multipart/form-data."),
    "MalformedTrailerError": (
        400,
        "The request contained trailing data that was not well-formed or did not conform to our published schema.",
    ),
    "MalformedXML": (
        400,
        "The XML you provided was not well-formed or did not validate against our published schema",
    ),
    "MaxMessageLengthExceeded": (400, "Your request was too large."),
    "MaxPostPreDataLengthExceededError": (400, "Your POST request fields preceding the upload file were too large."),
    "MetadataTooLarge": (400, "Your metadata headers exceed the maximum allowed metadata size."),
    "MethodNotAllowed": (405, "The specified method is not allowed against this resource."),
    "MissingAuthenticationToken": (403, "The request was not signed."),
    "MissingContentLength": (411, "You must provide the Content-Length HTTP header."),
    "MissingRequestBodyError": (400, "Request body is empty."),
    "MissingSecurityHeader": (400, "Your request was missing a required header."),
    "NoSuchBucket": (404, "The specified bucket does not exist"),
    "NoSuchBucketPolicy": (404, "The bucket policy does not exist"),
    "NoSuchCORSConfiguration": (404, "The CORS configuration does not exist"),
    "NoSuchConfiguration": (404, "The specified configuration does not exist."),
    "NoSuchKey": (404, "The specified key does not exist."),
    "NoSuchObjectLockConfiguration": (404, "The specified object does not have a ObjectLock configuration"),
    "NoSuchPublicAccessBlockConfiguration": (404, "The public access block configuration was not found"),
    "NoSuchTagSet": (404, "The TagSet does not exist"),
    "NoSuchLifecycleConfiguration": (404, "The lifecycle configuration does not exist"),
    "NoSuchUpload": (
        404,
        "The specified upload does not exist. The upload ID may be invalid, or the upload may have been aborted or "
        "completed.",
    ),
    "NoSuchVersion": (404, "The specified version does not exist."),
    "NoSuchWebsiteConfiguration": (404, "The specified bucket does not have a website configuration"),
    "NotImplemented": (501, "A header or query you provided requested a function that is not implemented."),
    "NotModified": (304, "Not Modified"),
    "ObjectLockConfigurationNotFoundError": (404, "Object Lock configuration does not exist for this bucket"),
    "OperationAborted": (
        409,
        "A conflicting conditional operation is currently in progress against this resource. Try again.",
    ),
    "OwnRootKeyRequired": (403, "Only its own root key can administer a follower."),
    "OwnershipControlsNotFoundError": (404, "The bucket ownership controls were not found"),
    "PermanentRedirect": (301, "The bucket must be addressed using the specified endpoint."),
    "PreconditionFailed": (412, "At least one of the pre-conditions you specified did not hold"),
    "QuotaExceeded": (403, "The quota is exceeded."),
    "ReadOnlySite": (403, "This site is read-only. Send changes to the primary site."),
    "ReplicationConfigurationNotFoundError": (404, "The replication configuration was not found"),
    "RequestExpired": (400, "Request has expired."),
    "RequestHeaderSectionTooLarge": (400, "Your request header section exceeds the maximum allowed size."),
    "RequestIsNotMultiPartContent": (400, "Bucket POST must be of the enclosure-type multipart/form-data."),
    "RequestTimeTooSkewed": (403, "The difference between the request time and the current time is too large."),
    "RequestTimeout": (
        400,
        "Your socket connection to the server was not read from or written to within the timeout period.",
    ),
    "ServerSideEncryptionConfigurationNotFoundError": (
        404,
        "The server side encryption configuration was not found",
    ),
    "RestoreAlreadyInProgress": (409, "Object restore is already in progress."),
    "ServiceUnavailable": (503, "Service is unable to handle request."),
    "SignatureDoesNotMatch": (
        403,
        "The request signature we calculated does not match the signature you provided. Check your key and signing "
        "method.",
    ),
    "SlowDown": (503, "Please reduce your request rate."),
    "TooManyBuckets": (400, "You have attempted to create more buckets than allowed."),
    "TooManyConfigurations": (
        400,
        "You are attempting to create a new configuration but have already reached the limit.",
    ),
    "TooManyParts": (
        400,
        "You have attempted to add more parts than the maximum of 10000 that are allowed for this object.",
    ),
    "UnexpectedContent": (400, "This request does not support content"),
    "UnresolvableGrantByEmailAddress": (
        400,
        "The e-mail address you provided does not match any account on record.",
    ),
    "UnsupportedSignature": (400, "The provided request is signed with an unsupported STS Token version."),
    "XAmzContentChecksumMismatch": (400, "The provided 'x-amz-checksum' header does not match what was computed."),
    "XAmzContentSHA256Mismatch": (
        400,
        "The provided 'x-amz-content-sha256' header does not match what was computed.",
    ),
}
"""Code -> (HTTP status, default message)."""


class S3Error(Exception):
    """An outcome that S3 defines, returned as an `<Error>` document with the status of `S3_ERRORS[code]`.

    `fields`: further elements of the document, in order (`BucketName`, `ArgumentName`). `headers`: added to the
    response. `reason`: for the log only; must not hold a secret.
    """

    def __init__(
        self,
        code: str,
        message: str | None = None,
        *,
        fields: Mapping[str, str] | None = None,
        reason: str = "",
        headers: Mapping[str, str] | None = None,
    ) -> None:
        self.code = code
        self.status, default = S3_ERRORS[code]
        self.message = default if message is None else message
        self.fields = dict(fields or {})
        self.reason = reason
        self.headers = dict(headers or {})
        super().__init__(f"{code}: {reason or self.message}")


class StoreError(Exception):
    """A store refused or failed. Adapters raise only its subclasses."""


def result_or_error(call: Callable[[], T]) -> T | StoreError:
    """The result of `call`, or its StoreError."""
    try:
        return call()
    except StoreError as error:
        return error


def copy_error(error: StoreError) -> StoreError:
    """A copy for one of several greenlets. Raising the same error in each would mix their tracebacks."""
    return type(error)(*error.args)


class Missing(StoreError):
    """It does not exist. Raised only when that is certain."""


class Conflict(StoreError):
    """A precondition checked in the transaction does not hold: exists already, not empty, changed, or aborted."""


class Outdated(Conflict):
    """The caller read a state that has changed since. Only the caller can resolve this, by reading it again."""


class PlaceTaken(Outdated):
    """A version of another store has no place among those of its key: it is here already, or another one is."""


class Full(StoreError):
    """No space for new bytes. Stored data is intact and readable."""


class Corrupt(StoreError):
    """Stored bytes fail verification."""


class LaterRelease(Corrupt):
    """Stored data of a later release, which this one cannot read. Nothing is damaged."""


class Unavailable(StoreError):
    """The store cannot respond now: busy, closing, or an I/O error. The only store error worth a retry."""


class Overloaded(Unavailable):
    """A bounded queue of a working store is full. The only store error for which clients should slow down."""


class UntrustedCertificate(Unavailable):
    """A server responds, but its certificate cannot be verified. Waiting does not help. `remedy`: the next step if
    its dates or names are wrong; "" if its CA is unknown, because each caller has its own way to add one."""

    def __init__(self, message: str, remedy: str = "") -> None:
        super().__init__(message)
        self.remedy = remedy


class DestinationOutage(Unavailable):
    """A backup destination is unreachable or busy, or its response was cut off. It has not refused the request."""


class DestinationRefusal(Unavailable):
    """A bucket that is a backup destination has refused a request. `is_denied`: because of the key's permissions."""

    def __init__(self, message: str, *, is_denied: bool = False) -> None:
        super().__init__(message)
        self.is_denied = is_denied


class WrongDatabase(Unavailable):
    """The metadata database is empty, older than it was, or another store's. The text names the next step."""


class DatabaseUnverified(WrongDatabase):
    """A gateway that has just started does not know yet whether the other gateways use its database."""


class ReadOnlySite(Unavailable):
    """A transaction found that its bucket belongs to a read-only site. Nothing was changed."""


class DataUnavailable(Unavailable):
    """Object data cannot be read or stored because too few devices work, or because it is lost."""


class OutcomeUnknown(Unavailable):
    """The store failed while it made a change, which may or may not have happened."""


class RemoteUnavailable(Unavailable):
    """Bytes that are stored at another S3 server cannot be read now. The text is for clients."""


class ArchivedAtRemote(RemoteUnavailable):
    """The remote has archived the object, and returns it only after a restore."""


_STORE_ERRORS: Final[tuple[tuple[type[StoreError], str, str | None], ...]] = (
    (Overloaded, "SlowDown", None),
    (ReadOnlySite, "ServiceUnavailable", "The bucket is read-only: it is a copy, or this site is changing its role."),
    (
        OutcomeUnknown,
        "ServiceUnavailable",
        "The server failed while it made this change, which may or may not have happened. Try again.",
    ),
    (
        DataUnavailable,
        "ServiceUnavailable",
        "Object data cannot be read or stored: too many disks or hosts are unavailable, or the data is lost. "
        "The operator should run `zapfs admin status`.",
    ),
    (
        Unavailable,
        "ServiceUnavailable",
        "The server cannot use its metadata database, or another service that this request needs. "
        "The server log has the cause under this request id.",
    ),
    # Damaged data may be readable later, from another copy or after repair, so clients should retry.
    (Corrupt, "ServiceUnavailable", "Stored data or metadata is damaged. The operator should run `zapfs fsck`."),
    (Conflict, "OperationAborted", None),
    (Full, "InsufficientStorage", None),
)
"""The first match decides. Messages are fixed: the text of a store error names hosts and paths."""


def describe_error(error: BaseException) -> str:
    """The type and text of any exception, for status and logs. Never raises."""
    try:
        return f"{type(error).__name__}: {error}"
    except Exception:  # noqa: BLE001 -- a library's __str__
        return type(error).__name__


def s3_error_of(error: StoreError) -> S3Error:
    """The response to a store error. Its text goes to the log as the reason."""
    if isinstance(error, RemoteUnavailable):
        return S3Error(
            "InvalidObjectState" if isinstance(error, ArchivedAtRemote) else "ServiceUnavailable", str(error)
        )
    found = ((code, message) for kind, code, message in _STORE_ERRORS if isinstance(error, kind))
    code, message = next(found, ("InternalError", None))
    return S3Error(code, message, reason=f"{type(error).__name__}: {error}")


_STATUS: Final = {
    "NoSuchEntity": 404,
    "NotFoundException": 404,
    "InvalidInput": 400,
    "MalformedPolicyDocument": 400,
    "KMSInvalidStateException": 400,
    "ValidationError": 400,
    "PackedPolicyTooLarge": 400,
    "InvalidIdentityToken": 400,
    "ExpiredTokenException": 400,
    "IDPCommunicationError": 400,
    "InvalidAction": 400,
    "InvalidAuthorizationMessageException": 400,
}


_OTHER_STATUS: Final = 409


class CommandRefused(Exception):
    """An administrative request was refused. `code`: AWS's error name; `status`: the HTTP status."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(f"{code}: {message}")
        self.code = code
        self.message = message
        self.status = _STATUS.get(code, _OTHER_STATUS)
