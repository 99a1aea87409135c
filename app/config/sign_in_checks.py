"""Checks that the settings of LDAP and OpenID Connect are complete and consistent."""

import ipaddress
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

if TYPE_CHECKING:
    from app.config.settings import Settings


def ldap_mistakes(settings: "Settings") -> list[str]:
    """One line for each mistake."""
    if not settings.ldap_url:
        return ["ldap_role_map: requires ldap_url"] if settings.ldap_role_map else []
    mistakes = []
    parts = urlsplit(settings.ldap_url)
    if (parts.scheme == "ldaps") is not (settings.ldap_tls == "ldaps"):
        mistakes.append(f"ldap_url and ldap_tls: {parts.scheme}:// cannot be combined with {settings.ldap_tls}")
    if settings.ldap_tls == "none" and not settings.dev and not _is_loopback(parts.hostname or ""):
        mistakes.append("ldap_tls: none would send passwords unencrypted; it requires a loopback address or --dev")
    if not settings.ldap_user_base:
        mistakes.append("ldap_user_base: required with ldap_url, as the base DN for user searches")
    if "{user}" not in settings.ldap_user_filter:
        mistakes.append("ldap_user_filter: must contain {user}")
    if bool(settings.ldap_bind_dn) is not bool(settings.ldap_bind_password):
        mistakes.append("ldap_bind_dn and ldap_bind_password: set both or neither")
    if not settings.ldap_role_map:
        mistakes.append("ldap_role_map: required with ldap_url, to assign roles to directory users")
    return mistakes


def oidc_mistakes(settings: "Settings") -> list[str]:
    """One line for each mistake."""
    if not settings.oidc_issuer:
        named = (name for name in ("oidc_client_id", "oidc_client_secret", "oidc_roles") if getattr(settings, name))
        return [f"{name}: requires oidc_issuer" for name in named]
    mistakes = []
    parts = urlsplit(settings.oidc_issuer)
    if parts.scheme == "http" and not (settings.dev and _is_loopback(parts.hostname or "")):
        mistakes.append("oidc_issuer: must begin with https://; http:// is only for loopback addresses with --dev")
    if not settings.oidc_client_id:
        mistakes.append("oidc_client_id: required with oidc_issuer")
    if not settings.oidc_roles:
        mistakes.append("oidc_roles: required with oidc_issuer, to grant permissions to users who sign in")
    if "openid" not in settings.oidc_scopes.split():
        mistakes.append("oidc_scopes: must contain openid")
    return mistakes


def _is_loopback(host: str) -> bool:
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
