"""STS's actions: temporary credentials, and who the caller is.

Names and errors are those of https://docs.aws.amazon.com/STS/latest/APIReference/API_Operations.html.
AssumeRoleWithLDAPIdentity and WebIdentityAccessToken are MinIO's extensions. GetSignInOptions serves `zapfs login`.
"""

import re
from typing import Final

from app.api.iam.app import QueryService
from app.api.iam.request import QueryForm, ResultValues, has_unread_members
from app.core import limits
from app.core.errors import CommandRefused
from app.core.model import iso_time
from app.core.s3.compatibility import setting_hint
from app.services.context import RequestContext
from app.services.iam.directory_login import DirectoryLogin
from app.services.iam.sts import IssuedCredentials, SecurityTokenService, SessionOptions
from app.services.iam.token_identity import Tokens
from app.services.iam.web_login import WebIdentityLogin

_VERSION: Final = "2011-06-15"
_UNSIGNED: Final = frozenset({"AssumeRoleWithWebIdentity", "AssumeRoleWithLDAPIdentity", "GetSignInOptions"})
"""These are called before the caller has credentials."""
_PRESIGNED: Final = frozenset({"GetCallerIdentity"})
"""A presigned URL of it proves its signer's identity to others."""
_FALLBACKS_MAX: Final = 100  # each costs a signature check
_DIGITS: Final = re.compile(r"[0-9]{1,9}", re.ASCII)


class StsActions:
    """The functions of STS's actions. They raise CommandRefused, S3Error and Unavailable."""

    def __init__(
        self, sessions: SecurityTokenService, web: WebIdentityLogin, directory: DirectoryLogin, *, minio: bool = False
    ) -> None:
        """Set up the actions. With `minio`, AssumeRole needs no role."""
        self._minio = minio
        self._sessions = sessions
        self._web = web
        self._directory = directory

    def service(self) -> QueryService:
        """STS, for QueryApplication."""
        actions = {
            "AssumeRole": self.assume_role,
            "AssumeRoleWithLDAPIdentity": self.assume_role_with_ldap_identity,
            "AssumeRoleWithWebIdentity": self.assume_role_with_web_identity,
            "DecodeAuthorizationMessage": self.decode_authorization_message,
            "GetAccessKeyInfo": self.get_access_key_info,
            "GetCallerIdentity": self.get_caller_identity,
            "GetFederationToken": self.get_federation_token,
            "GetSessionToken": self.get_session_token,
            "GetSignInOptions": self.get_sign_in_options,
        }
        return QueryService(
            "sts", _VERSION, f"https://sts.amazonaws.com/doc/{_VERSION}/", actions, _UNSIGNED, _PRESIGNED
        )

    def get_caller_identity(self, call: RequestContext, _: QueryForm) -> ResultValues:
        """https://docs.aws.amazon.com/STS/latest/APIReference/API_GetCallerIdentity.html"""
        identity = self._sessions.caller_identity(call)
        return {"Arn": identity.arn, "UserId": identity.user_id, "Account": identity.account_id}

    def get_access_key_info(self, call: RequestContext, form: QueryForm) -> ResultValues:
        """https://docs.aws.amazon.com/STS/latest/APIReference/API_GetAccessKeyInfo.html"""
        return {"Account": self._sessions.account_of_key(call, _required(form, "AccessKeyId"))}

    def assume_role(self, call: RequestContext, form: QueryForm) -> ResultValues:
        """https://docs.aws.amazon.com/STS/latest/APIReference/API_AssumeRole.html"""
        if not self._sessions.is_local_arn(form.get("RoleArn", "")):  # MinIO ignores the ARN, which SDKs require
            if self._minio:
                options = _session_options(form, "RoleSessionName", required=False)
                return _assumed_role_values(self._sessions.own_session(call, options))
            if not form.get("RoleArn"):
                hint = setting_hint("AssumeRole needs no role")
                raise CommandRefused("ValidationError", f"Value at 'RoleArn' must not be null. {hint}")
        options = _session_options(form, "RoleSessionName")
        issued = self._sessions.assume_role(call, _required(form, "RoleArn"), options)
        return _assumed_role_values(issued)

    def get_session_token(self, call: RequestContext, form: QueryForm) -> ResultValues:
        """https://docs.aws.amazon.com/STS/latest/APIReference/API_GetSessionToken.html"""
        _refuse_mfa(form)
        return _credentials_values(self._sessions.session_token(call, _seconds(form)))

    def get_federation_token(self, call: RequestContext, form: QueryForm) -> ResultValues:
        """https://docs.aws.amazon.com/STS/latest/APIReference/API_GetFederationToken.html"""
        issued = self._sessions.federation_token(call, _session_options(form, "Name"))
        user = {"FederatedUserId": issued.unique_id, "Arn": issued.arn}
        return {**_credentials_values(issued), "FederatedUser": user, "PackedPolicySize": issued.packed_percent}

    def assume_role_with_web_identity(self, call: RequestContext, form: QueryForm) -> ResultValues:
        """https://docs.aws.amazon.com/STS/latest/APIReference/API_AssumeRoleWithWebIdentity.html"""
        tokens = Tokens(_required(form, "WebIdentityToken").strip(), form.get("WebIdentityAccessToken", "").strip())
        options = _session_options(form, "RoleSessionName", required=False)
        fallbacks = form.get("FallbackRoleArns", "").split()  # the console's `oidc_roles`
        if len(fallbacks) > _FALLBACKS_MAX:
            raise CommandRefused("ValidationError", f"FallbackRoleArns can name up to {_FALLBACKS_MAX} roles.")
        login = self._web.sign_in(call, form.get("RoleArn", ""), tokens, options, fallbacks)
        subject = {"SubjectFromWebIdentityToken": login.subject, "Audience": login.audience, "Provider": login.provider}
        return {**_assumed_role_values(login.issued), **subject}

    def assume_role_with_ldap_identity(self, call: RequestContext, form: QueryForm) -> ResultValues:
        """Credentials for an LDAP user. Parameters as in MinIO: LDAPUsername, LDAPPassword, Policy, DurationSeconds."""
        options = SessionOptions(policy=form.get("Policy", ""), seconds=_seconds(form))
        username, password = _required(form, "LDAPUsername"), _required(form, "LDAPPassword")
        return _assumed_role_values(self._directory.sign_in(call, username, password, options, form.get("RoleArn", "")))

    def get_sign_in_options(self, _: RequestContext, form: QueryForm) -> ResultValues:
        """How people can sign in from a terminal, for the account or role in RoleArn. All of it is public."""
        providers: list[ResultValues] = [
            {
                "Name": provider.name,
                "ClientId": provider.sign_in.login_client_id,
                "ClientSecret": provider.sign_in.login_client_secret,
                "Scopes": provider.sign_in.login_scopes,
                "UserInfo": provider.sign_in.userinfo,
            }
            for provider in self._web.offered_providers(form.get("RoleArn", ""))
        ]
        return {"Ldap": self._directory.is_configured, "Providers": providers}

    def decode_authorization_message(self, _: RequestContext, __: QueryForm) -> ResultValues:
        """Always refused: error messages are never encoded here.

        https://docs.aws.amazon.com/STS/latest/APIReference/API_DecodeAuthorizationMessage.html
        """
        raise CommandRefused(
            "InvalidAuthorizationMessageException", "This server does not encode authorization messages."
        )


def _session_options(form: QueryForm, name: str, *, required: bool = True) -> SessionOptions:
    _refuse_mfa(form)
    return SessionOptions(
        name=_required(form, name) if required else form.get(name, ""),
        policy=form.get("Policy", ""),
        policy_arns=tuple(entry["arn"] for entry in _list_members(form, "PolicyArns", "arn")),
        tags=_tags(form),
        transitive=tuple(entry[""] for entry in _list_members(form, "TransitiveTagKeys", "")),
        source_identity=form.get("SourceIdentity", ""),
        external_id=form.get("ExternalId", ""),
        seconds=_seconds(form),
    )


def _tags(form: QueryForm) -> dict[str, str]:
    entries = _list_members(form, "Tags", "Key", "Value")
    tags = {entry["Key"]: entry["Value"] for entry in entries}
    if len(tags) < len(entries):
        raise CommandRefused("ValidationError", "Duplicate tag key.")
    return tags


def _list_members(form: QueryForm, name: str, *fields: str) -> list[dict[str, str]]:
    """The members of a list, `Tags.member.1.Key` and so on, each with its fields; missing fields are "".

    The field "" stands for a member that is a plain value. Raises ValidationError if the numbers have a gap.
    """
    members, read = [], set[str]()
    for number in range(1, limits.ENTITY_TAGS_MAX + 2):
        names = {field: f"{name}.member.{number}" + (f".{field}" if field else "") for field in fields}
        if not any(parameter in form for parameter in names.values()):
            break
        members.append({field: form.get(parameter, "") for field, parameter in names.items()})
        read.update(names.values())
    if has_unread_members(form, name, read):
        raise CommandRefused("ValidationError", f"Number the members of {name} consecutively, starting at 1.")
    return members


def _refuse_mfa(form: QueryForm) -> None:
    """MFA parameters are refused, not ignored: the caller would believe that the code was checked."""
    if form.get("SerialNumber") or form.get("TokenCode"):
        raise CommandRefused("ValidationError", "Multi-factor authentication is not implemented by this server.")


def _seconds(form: QueryForm) -> int | None:
    text = form.get("DurationSeconds")
    if text is None:
        return None
    if not _DIGITS.fullmatch(text):
        raise CommandRefused("ValidationError", "DurationSeconds must be a number.")
    return int(text)


def _required(form: QueryForm, name: str) -> str:
    value = form.get(name, "")
    if not value:
        raise CommandRefused("ValidationError", f"1 validation error detected: Value at '{name}' must not be null")
    return value


def _credentials_values(issued: IssuedCredentials) -> ResultValues:
    session = issued.session
    return {
        "Credentials": {
            "AccessKeyId": session.access_key,
            "SecretAccessKey": session.secret,
            "SessionToken": issued.token,
            "Expiration": iso_time(session.expires_ms),
        }
    }


def _assumed_role_values(issued: IssuedCredentials) -> ResultValues:
    user = {"AssumedRoleId": issued.unique_id, "Arn": issued.arn}
    source = {"SourceIdentity": issued.session.source_identity} if issued.session.source_identity else {}
    return {**_credentials_values(issued), "AssumedRoleUser": user, "PackedPolicySize": issued.packed_percent, **source}
