"""Translates MinIO's variables for OIDC, LDAP and webhooks. The functions raise ValueError."""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from app.cli.minio_start.options import parse_setting, shown, switch
from app.cli.minio_start.result import MinioForm

_OIDC: Final = "IDENTITY_OPENID_"
_LDAP: Final = "IDENTITY_LDAP_"
_DISCOVERY: Final = "/.well-known/openid-configuration"


def active_options(values: Mapping[str, str]) -> dict[str, str]:
    """Without the variables of identity providers that are off, and without the name of the OIDC configuration."""
    suffixes = [
        each for each in _suffixes(values, f"{_OIDC}CONFIG_URL") if switch(values, f"{_OIDC}ENABLE{each}", "on")
    ]
    if len(suffixes) > 1:
        raise ValueError(f"{shown(_OIDC)}*: keep one provider, and add others with `zapfs admin oidc-provider create`")
    found = {name: value for name, value in values.items() if not name.startswith((_OIDC, _LDAP))}
    for suffix in suffixes:
        others = tuple(set(_suffixes(values, f"{_OIDC}CONFIG_URL")) - {suffix, ""})
        own = (
            name for name in values if name.startswith(_OIDC) and name.endswith(suffix) and not name.endswith(others)
        )
        found |= {name.removesuffix(suffix): values[name] for name in own}
    if f"{_LDAP}SERVER_ADDR" in values and switch(values, f"{_LDAP}ENABLE", "on"):
        found |= {name: value for name, value in values.items() if name.startswith(_LDAP)}
        if switch(values, f"{_LDAP}SERVER_INSECURE") and not switch(values, f"{_LDAP}SERVER_STARTTLS"):
            found.pop(f"{_LDAP}TLS_SKIP_VERIFY", None)
    return found


def _suffixes(values: Mapping[str, str], start: str) -> list[str]:
    """The "_NAME" of each named configuration, and "" for the default one."""
    return sorted(name.removeprefix(start) for name in values if f"{name}_".startswith(f"{start}_"))


def translate_oidc(values: Mapping[str, str], found: MinioForm) -> None:
    """The issuer is derived from the URL, so that a start does not depend on the provider."""
    if (url := values.get(name := f"{_OIDC}CONFIG_URL")) is None:
        return
    if not (url.startswith("https://") and url.endswith(_DISCOVERY)):
        raise ValueError(f"{shown(name)}: must begin with https:// and end with {_DISCOVERY}")
    found.settings |= {
        "oidc_issuer": parse_setting("oidc_issuer", name, url.removesuffix(_DISCOVERY)),
        "oidc_policy_claim": values.get(f"{_OIDC}CLAIM_PREFIX", "") + values.get(f"{_OIDC}CLAIM_NAME", "policy"),
        "oidc_create_provider": True,
    }
    found.notices.append("the OIDC provider must allow the console's redirect URI, /console/sign-in/callback")


def translate_ldap(values: Mapping[str, str], found: MinioForm) -> None:
    """MinIO's default port is 636, even without TLS."""
    if (address := values.get(name := f"{_LDAP}SERVER_ADDR")) is None:
        return
    is_plain, upgrades = (switch(values, f"{_LDAP}SERVER_{end}") for end in ("INSECURE", "STARTTLS"))
    port = "" if re.search(r":\d+$", address) else ":636"
    url = f"{'ldap' if is_plain or upgrades else 'ldaps'}://{address}{port}"
    found.settings["ldap_url"] = parse_setting("ldap_url", name, url)
    found.settings["ldap_tls"] = "starttls" if upgrades else "none" if is_plain else "ldaps"
    found.notices.append(
        "LDAP users get their permissions from `zapfs admin group map`; see docs/reference/external-identity.md"
    )


def _webhooks(values: Mapping[str, str], start: str, found: MinioForm) -> Iterator[tuple[str, str, str]]:
    """The ID, the endpoint's variable, and "URL [TOKEN_FILE]" of each enabled webhook."""
    for suffix in _suffixes(values, f"{start}ENABLE"):
        if not switch(values, f"{start}ENABLE{suffix}"):
            continue
        if not re.fullmatch(r"https?://\S+", url := values.get(name := f"{start}ENDPOINT{suffix}", "")):
            raise ValueError(f"{shown(name)}: must be the http:// or https:// URL of the enabled webhook")
        token = values.get(f"{start}AUTH_TOKEN{suffix}", "").removeprefix("Bearer ").strip()
        if " " in token:
            raise ValueError(f"{shown(start)}AUTH_TOKEN{suffix}: must be a bearer token")
        yield suffix[1:] or "_", name, f"{url} {found.add_file(token)}" if token else url


def translate_webhooks(values: Mapping[str, str], found: MinioForm) -> None:
    """Scripts write a target's ARN with or without the region."""
    for target_id, name, target in _webhooks(values, "NOTIFY_WEBHOOK_", found):
        for region in ("", found.settings.get("region", "us-east-1")):
            entry = parse_setting("notification_targets", name, f"arn:minio:sqs:{region}:{target_id}:webhook {target}")
            found.settings["notification_targets"] = found.settings.get("notification_targets", ()) + entry
    for _, name, target in _webhooks(values, "AUDIT_WEBHOOK_", found):
        if "audit_webhook" in found.settings:
            raise ValueError(f"{shown(name)}: ZapFS posts the audit log to one webhook; disable the others")
        found.settings |= {"audit_webhook": parse_setting("audit_webhook", name, target), "audit_s3": True}
