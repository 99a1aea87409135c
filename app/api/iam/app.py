"""The query API of IAM and STS on the S3 port, and the table of IAM's actions.

A request is a form. Its Version chooses the service, its Action the function; the signature must be for that service.
Errors become XML responses with the codes of IAM and STS.
"""

from collections.abc import Callable, Mapping, Sequence
from hashlib import sha256
from typing import Final, NamedTuple

from app.api.iam import entities, policies
from app.api.iam.absent import ABSENT_ACTIONS
from app.api.iam.request import (
    IamAction,
    IamRequest,
    IamUseCases,
    QueryForm,
    ResultValues,
    is_form,
    query_error_document,
    read_form,
    result_document,
    translate_error,
    unsupported_action,
)
from app.api.wsgi import Request, Response, read_whole
from app.core.auth.sigv4 import SignedRequest
from app.core.callbacks import do_nothing
from app.core.errors import CommandRefused, Full, S3Error, Unavailable
from app.core.limits import QUERY_BODY_BYTES_MAX
from app.services.auth.authentication import VERIFIED_ANONYMOUS, Authenticator, VerifiedCaller
from app.services.context import ANONYMOUS_CALLER, RequestContext

QueryAction = Callable[[RequestContext, QueryForm], ResultValues]
_XML: Final = ("Content-Type", "text/xml")


class QueryService(NamedTuple):
    """A service of the query API.

    `name`: in the scope of signatures. `version`: of the API, sent as Version. `unsigned`: actions that need no
    signature. `presigned`: actions that accept a presigned URL.
    """

    name: str
    version: str
    namespace: str
    actions: Mapping[str, QueryAction]
    unsigned: frozenset[str] = frozenset()
    presigned: frozenset[str] = frozenset()


class QueryOutcome(NamedTuple):
    """What the S3 application records of a query request. `operation`: such as "sts:AssumeRole"."""

    operation: str
    identity: VerifiedCaller
    error: S3Error | None


class QueryApplication:
    """The query API of one worker process."""

    def __init__(
        self, services: Sequence[QueryService], access: Authenticator, admit: Callable[[], None] = do_nothing
    ) -> None:
        """Set up the API. `admit` raises S3Error while no request may be served."""
        self._admit = admit
        self._services = {service.version: service for service in services}
        self._access = access

    def is_query_request(self, request: Request) -> bool:
        """Whether a request is for IAM or STS. Called for every request."""
        return request.target[:2] in ("/", "/?") and is_form(
            request.method, request.target, request.headers.get("content-type", "")
        )

    def answer(self, request: Request, call: RequestContext, note: Callable[[QueryOutcome], None]) -> Response:
        """The response. `call`: anonymous so far. `note` gets the outcome. Raises only unexpected exceptions."""
        namespace, operation, identity = "", "CallIdentityService", VERIFIED_ANONYMOUS
        try:
            body, form = _form(request)
            service, action = self._action(form)
            namespace, operation = service.namespace, f"{service.name}:{form['Action']}"
            self._admit()
            identity = self._authenticate(request, body, service, form["Action"], call.now_ms)
            facts = call.facts._replace(auth_type=identity.auth_type, signature_version=identity.signature_version)
            call.stages.parameters = {name: value for name, value in form.items() if name not in ("Action", "Version")}
            call.stages.result = values = action(call._replace(caller=identity.caller, facts=facts), form)
            document = result_document(form["Action"], namespace, values, call.request_id)
            note(QueryOutcome(operation, identity, None))
            return Response(200, [_XML], (document,), len(document))
        except S3Error as raised:
            note(QueryOutcome(operation, identity, raised))
            return _error_response(call, namespace, raised.code, raised.status, raised.message)
        except CommandRefused as raised:
            outcome = S3Error("InvalidRequest", reason=f"{raised.code}: {raised.message}")
            note(QueryOutcome(operation, identity, outcome))
            return _error_response(call, namespace, raised.code, raised.status, raised.message)
        except (Full, Unavailable) as raised:
            note(QueryOutcome(operation, identity, S3Error("ServiceUnavailable", reason=str(raised))))
            return _error_response(call, namespace, "ServiceUnavailable", 503, "Please try again.")

    def _action(self, form: QueryForm) -> tuple[QueryService, QueryAction]:
        service = self._services.get(form.get("Version", ""))
        action = None if service is None else service.actions.get(form.get("Action", ""))
        if service is None or action is None:
            name = form.get("Action", "")[:80]
            text = f"Could not find operation {name} for version {form.get('Version', '')[:20]}"
            raise CommandRefused("InvalidAction", text)
        return service, action

    def _authenticate(
        self, request: Request, body: bytes, service: QueryService, action: str, now_ms: int
    ) -> VerifiedCaller:
        path, _, query = request.target.partition("?")
        signed = SignedRequest(request.method, path, query, request.headers, sha256(body).hexdigest())
        identity = self._access.authenticate_query(signed, service.name, now_ms)
        if identity.caller is ANONYMOUS_CALLER and action not in service.unsigned:
            raise S3Error("MissingAuthenticationToken")
        if identity.signature_age_ms is not None and action not in service.presigned:
            # Presigned URLs live for up to a week and are made to be passed on.
            raise S3Error("AccessDenied", "Sign this request with the Authorization header.")
        return identity


def _form(request: Request) -> tuple[bytes, QueryForm]:
    """The body, and the form in it or, if it is empty, in the query string."""
    declared = request.body.length
    if declared is not None and declared > QUERY_BODY_BYTES_MAX:
        raise S3Error("MaxMessageLengthExceeded")
    content = read_whole(request.body, QUERY_BODY_BYTES_MAX)
    if content is None:
        raise S3Error("MaxMessageLengthExceeded")
    body = bytearray(content.length or 0)
    content.receive(memoryview(body))
    encoded = bytes(body) or request.target.partition("?")[2].encode("latin-1")
    return bytes(body), read_form(encoded)


def _error_response(call: RequestContext, namespace: str, code: str, status: int, message: str) -> Response:
    code, status, message = translate_error(code, status, message)
    document = query_error_document(code, status, message, namespace, call.request_id)
    return Response(status, [_XML], (document,), len(document))


# IAM's actions: every name of IAM's service model, supported or refused.


_VERSION: Final = "2010-05-08"
SUPPORTED_ACTIONS: Final[Mapping[str, IamAction]] = {
    **ABSENT_ACTIONS,
    **entities.ACCOUNT_ACTIONS,
    **entities.GROUP_ACTIONS,
    **policies.ATTACHED_POLICY_ACTIONS,
    **policies.MANAGED_POLICY_ACTIONS,
    **entities.PROVIDER_ACTIONS,
    **entities.ROLE_ACTIONS,
    **entities.USER_ACTIONS,
}
_UNSUPPORTED_NAMES: Final = (
    "AcceptDelegationRequest AcquireRole AddRoleToInstanceProfile AssociateDelegationRequest ChangePassword "
    "CreateAccountAlias CreateDelegationRequest CreateInstanceProfile CreateLoginProfile CreateSAMLProvider "
    "CreateServiceLinkedRole CreateServiceSpecificCredential CreateVirtualMFADevice "
    "CreateWorkloadIdentityProvider CreateWorkloadIdentityProviderOutboundSigner "
    "CreateWorkloadIdentityTemplate DeactivateMFADevice DeleteAccountAlias DeleteAccountPasswordPolicy "
    "DeleteInstanceProfile DeleteSAMLProvider DeleteSSHPublicKey DeleteServerCertificate "
    "DeleteServiceLinkedRole DeleteServiceSpecificCredential DeleteSigningCertificate DeleteVirtualMFADevice "
    "DeleteWorkloadIdentityProvider DeleteWorkloadIdentityProviderOutboundSigner "
    "DeleteWorkloadIdentityProviderResourcePolicy DeleteWorkloadIdentityTemplate "
    "DeleteWorkloadIdentityTemplateAttestationPolicy DisableOrganizationLevelResources "
    "DisableOrganizationsRootCredentialsManagement DisableOrganizationsRootSessions "
    "DisableOutboundWebIdentityFederation DisableWorkloadIdentityProviderOutboundSigner EnableMFADevice "
    "EnableOrganizationLevelResources EnableOrganizationsRootCredentialsManagement "
    "EnableOrganizationsRootSessions EnableOutboundWebIdentityFederation "
    "EnableWorkloadIdentityProviderOutboundSigner GenerateCredentialReport GenerateOrganizationsAccessReport "
    "GenerateServiceLastAccessedDetails GetAccountPasswordPolicy GetAccountProperties "
    "GetContextKeysForCustomPolicy GetContextKeysForPrincipalPolicy GetCredentialReport GetDelegationRequest "
    "GetHumanReadableSummary GetInstanceProfile GetMFADevice GetOrganizationsAccessReport "
    "GetOutboundWebIdentityFederationInfo GetRoleTemplateVersion GetSAMLProvider GetSSHPublicKey "
    "GetServerCertificate GetServiceLastAccessedDetails GetServiceLastAccessedDetailsWithEntities "
    "GetServiceLinkedRoleDeletionStatus GetWorkloadIdentityProvider GetWorkloadIdentityProviderDeletionStatus "
    "GetWorkloadIdentityProviderResourcePolicy GetWorkloadIdentityTemplate "
    "GetWorkloadIdentityTemplateAttestationPolicy ListDelegationRequests ListInstanceProfileTags "
    "ListMFADeviceTags ListOrganizationsFeatures "
    "ListPoliciesGrantingServiceAccess ListSAMLProviderTags "
    "ListServerCertificateTags "
    "ListWorkloadIdentityProviderOutboundSigners ListWorkloadIdentityProviderTags "
    "ListWorkloadIdentityProviders ListWorkloadIdentityTemplateTags ListWorkloadIdentityTemplates "
    "PutAccountProperties PutWorkloadIdentityProviderResourcePolicy "
    "PutWorkloadIdentityTemplateAttestationPolicy RejectDelegationRequest RemoveRoleFromInstanceProfile "
    "ResetServiceSpecificCredential ResyncMFADevice SendDelegationToken SetSecurityTokenServicePreferences "
    "SimulateCustomPolicy SimulatePrincipalPolicy TagInstanceProfile TagMFADevice TagSAMLProvider "
    "TagServerCertificate TagWorkloadIdentityProvider TagWorkloadIdentityTemplate UntagInstanceProfile "
    "UntagMFADevice UntagSAMLProvider UntagServerCertificate UntagWorkloadIdentityProvider "
    "UntagWorkloadIdentityTemplate UpdateAccountPasswordPolicy UpdateDelegationRequest UpdateLoginProfile "
    "UpdateOpenIDConnectProvider UpdateSAMLProvider UpdateSSHPublicKey UpdateServerCertificate "
    "UpdateServiceSpecificCredential UpdateSigningCertificate UpdateWorkloadIdentityProviderOutboundSigner "
    "UploadSSHPublicKey UploadServerCertificate UploadSigningCertificate "
)
UNSUPPORTED_ACTIONS: Final = frozenset(_UNSUPPORTED_NAMES.split())
"""Rejected with NotImplemented: passwords, MFA devices, certificates, SAML, instance profiles, reports, workload
identities and organizations."""


def iam_service(use_cases: IamUseCases) -> QueryService:
    """IAM, for QueryApplication."""
    functions = {**{name: unsupported_action(name) for name in UNSUPPORTED_ACTIONS}, **SUPPORTED_ACTIONS}
    actions = {name: _query_action(use_cases, function) for name, function in functions.items()}
    return QueryService("iam", _VERSION, f"https://iam.amazonaws.com/doc/{_VERSION}/", actions)


def _query_action(use_cases: IamUseCases, function: IamAction) -> QueryAction:
    def answer(call: RequestContext, form: QueryForm) -> ResultValues:
        try:
            return function(IamRequest(use_cases, call, form))
        except CommandRefused as refused:
            if refused.code == "InvalidInput":
                # IAM's own code; the use cases serve the admin API too.
                raise CommandRefused("ValidationError", refused.message) from None
            raise

    return answer
