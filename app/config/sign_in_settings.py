"""Declares and checks the settings of LDAP and OpenID Connect."""

import ipaddress
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from app.config import values as form
from app.config.declaration import ADMIN_ROLES, LDAP, MANAGER, OIDC, S3_ROLES, SERVER, setting
from app.config.member_settings import MemberSettings

_LDAP_TLS_MODES: Final = ("starttls", "ldaps", "none")


@dataclass(frozen=True, slots=True, kw_only=True)
class SignInSettings(MemberSettings):
    """The settings of external identity providers."""

    ldap_url: str = setting(
        (LDAP, S3_ROLES),
        form.ldap_url,
        "",
        "ldap(s)://HOST:PORT",
        "LDAP directory whose users can sign in.",
        rare=True,
    )
    ldap_tls: str = setting(
        (LDAP, S3_ROLES),
        form.one_of(*_LDAP_TLS_MODES),
        "starttls",
        "|".join(_LDAP_TLS_MODES),
        "Encryption of an ldap:// connection; ldaps:// always uses TLS. The value none is allowed only for a loopback "
        "address or with --dev.",
        rare=True,
    )
    ldap_bind_dn: str = setting(
        (LDAP, S3_ROLES),
        form.text,
        "",
        "DN",
        "DN that ZapFS binds as to search for users. If unset, the search is anonymous.",
        rare=True,
    )
    ldap_bind_password: str = setting(
        (LDAP, S3_ROLES), form.text, "", "text", "Password of ldap_bind_dn.", secret=True, rare=True
    )
    ldap_user_base: str = setting((LDAP, S3_ROLES), form.text, "", "DN", "Base DN for user searches.", rare=True)
    ldap_user_filter: str = setting(
        (LDAP, S3_ROLES),
        form.text,
        "(uid={user})",
        "filter",
        "Filter that finds a user. {user} is replaced by the login name. In Active Directory, the default also "
        "matches sAMAccountName and userPrincipalName.",
        rare=True,
    )
    ldap_group_base: str = setting(
        (LDAP, S3_ROLES), form.text, "", "DN", "Base DN for group searches. If unset, groups are not used.", rare=True
    )
    ldap_group_filter: str = setting(
        (LDAP, S3_ROLES),
        form.text,
        "(member={dn})",
        "filter",
        "Filter that finds the groups of a user. {dn} is replaced by the user's DN. In Active Directory, "
        "(member={dn}) also matches nested and primary groups.",
        rare=True,
    )
    ldap_role_map: tuple[str, ...] = setting(
        (LDAP, S3_ROLES),
        form.ldap_roles,
        (),
        "DN ROLE_ARN;...",
        "Maps the DN of a group or a user to a role. The first matching pair applies.",
        rare=True,
        old="ldap_role_of",
    )
    ldap_check_interval_s: int = setting(
        (LDAP, S3_ROLES),
        form.whole_number(1, 86_400),
        300,
        "seconds",
        "Time between checks of all LDAP users against the directory. A removed user keeps access for this long.",
        rare=True,
    )
    identity_ca_file: Path | None = setting(
        (OIDC, (*S3_ROLES, MANAGER)),
        form.path,
        None,
        "path",
        "PEM certificates to trust for the LDAP directory and OIDC issuers, in addition to those of the system.",
        rare=True,
    )
    oidc_policy_claim: str = setting(
        (OIDC, S3_ROLES),
        form.text,
        "",
        "text",
        "Claim whose values name managed policies of the operator's account, as in MinIO. Every OIDC provider of that "
        "account can then grant any of them.",
        rare=True,
    )
    oidc_issuer: str = setting(
        (OIDC, ADMIN_ROLES),
        form.issuer_url,
        "",
        "https://HOST/PATH",
        "URL of the OIDC issuer for signing in to the web console.",
        rare=True,
    )
    oidc_client_id: str = setting(
        (OIDC, ADMIN_ROLES), form.text, "", "text", "Client ID of ZapFS at the issuer.", rare=True
    )
    oidc_client_secret: str = setting(
        (OIDC, ADMIN_ROLES),
        form.text,
        "",
        "text",
        "Client secret for oidc_client_id. Not required for a public client.",
        secret=True,
        rare=True,
    )
    oidc_create_provider: bool = setting(
        (OIDC, (SERVER,)),
        form.flag,
        False,
        "true|false",
        "At each start, add oidc_issuer and oidc_client_id to the OIDC providers of the operator's account.",
        rare=True,
    )
    oidc_roles: tuple[str, ...] = setting(
        (OIDC, ADMIN_ROLES),
        form.role_arns,
        (),
        "ROLE_ARN,...",
        "Roles that console users can assume. A person who chooses none and is in no group gets the first one whose "
        "trust policy allows them.",
        rare=True,
    )
    oidc_button: str = setting(
        (OIDC, ADMIN_ROLES), form.text, "Single sign-on", "text", "Text of the button on the sign-in page.", rare=True
    )
    oidc_scopes: str = setting(
        (OIDC, ADMIN_ROLES), form.text, "openid profile email", "text", "Scopes that ZapFS requests.", rare=True
    )


def ldap_mistakes(settings: SignInSettings, *, dev: bool) -> list[str]:
    """One line for each mistake."""
    if not settings.ldap_url:
        return ["ldap_role_map: requires ldap_url"] if settings.ldap_role_map else []
    mistakes = []
    parts = urlsplit(settings.ldap_url)
    if (parts.scheme, settings.ldap_tls) in (("ldap", "ldaps"), ("ldaps", "none")):
        mistakes.append(f"ldap_url and ldap_tls: {parts.scheme}:// cannot be combined with {settings.ldap_tls}")
    if settings.ldap_tls == "none" and not dev and not _is_loopback(parts.hostname or ""):
        mistakes.append("ldap_tls: none would send passwords unencrypted; it requires a loopback address or --dev")
    if not settings.ldap_user_base:
        mistakes.append("ldap_user_base: required with ldap_url, as the base DN for user searches")
    if "{user}" not in settings.ldap_user_filter:
        mistakes.append("ldap_user_filter: must contain {user}")
    if bool(settings.ldap_bind_dn) is not bool(settings.ldap_bind_password):
        mistakes.append("ldap_bind_dn and ldap_bind_password: set both or neither")
    return mistakes


def oidc_mistakes(settings: SignInSettings, *, dev: bool) -> list[str]:
    """One line for each mistake."""
    if not settings.oidc_issuer:
        named = (name for name in ("oidc_client_id", "oidc_client_secret", "oidc_roles") if getattr(settings, name))
        return [f"{name}: requires oidc_issuer" for name in named]
    mistakes = []
    parts = urlsplit(settings.oidc_issuer)
    if parts.scheme == "http" and not (dev and _is_loopback(parts.hostname or "")):
        mistakes.append("oidc_issuer: must begin with https://; http:// is only for loopback addresses with --dev")
    if not settings.oidc_client_id:
        mistakes.append("oidc_client_id: required with oidc_issuer")
    if "openid" not in settings.oidc_scopes.split():
        mistakes.append("oidc_scopes: must contain openid")
    return mistakes


def _is_loopback(host: str) -> bool:
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
