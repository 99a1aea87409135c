"""Builds the clients of the LDAP directory and of OIDC issuers. Their libraries take 6 MiB, so they load on demand."""

import time

from app.config.settings import Settings
from app.ports.identity import OidcTokenVerifier, UserDirectory
from app.services.iam.directory_login import DirectoryRole


def build_issuers(settings: Settings) -> OidcTokenVerifier:
    """A verifier with an empty cache of keys."""
    from app.adapters.identity_providers import IssuerHttpClient, OidcIssuers

    client = IssuerHttpClient(own_machine=settings.dev, ca_file=settings.identity_ca_file)
    return OidcIssuers(client.get, time.monotonic, time.time, plain_http=settings.dev)


def build_directory(settings: Settings) -> UserDirectory | None:
    """None without `ldap_url`."""
    if not settings.ldap_url:
        return None
    from app.adapters.ldap_directory import LdapDirectory, LdapSettings

    return LdapDirectory(
        LdapSettings(
            settings.ldap_url,
            settings.ldap_bind_dn,
            settings.ldap_bind_password,
            settings.ldap_user_base,
            settings.ldap_user_filter,
            settings.ldap_group_base,
            settings.ldap_group_filter,
            starttls=settings.ldap_tls == "starttls",
            ca_file=settings.identity_ca_file,
        )
    )


def directory_roles(settings: Settings) -> tuple[DirectoryRole, ...]:
    """The entries of `ldap_role_map`."""
    pairs = (entry.rpartition(" ") for entry in settings.ldap_role_map)
    return tuple(DirectoryRole(dn, role_arn) for dn, _, role_arn in pairs)
