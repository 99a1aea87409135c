"""Interprets the documents in .minio.sys/config: identities, and the settings of `mc admin config set`."""

import hmac
import io
import json
import re
import zipfile
from base64 import b64decode, urlsafe_b64decode
from collections import defaultdict
from typing import Any, Final

from app.adapters.minio_volume.metadata import Unreadable, parsing

_TABLES: Final = {
    "users": re.compile(r"iam/users/(.+)/identity\.json"),
    "svcaccts": re.compile(r"iam/service-accounts/(.+)/identity\.json"),
    "groups": re.compile(r"iam/groups/(.+)/members\.json"),
    "policies": re.compile(r"iam/policies/(.+)/policy\.json"),
    "user_mappings": re.compile(r"iam/policydb/users/(.+)\.json"),
    "group_mappings": re.compile(r"iam/policydb/groups/(.+)\.json"),
    "stsuser_mappings": re.compile(r"iam/policydb/sts-users/(.+)\.json"),
}
"""By their names in the archive of `mc admin cluster iam export`."""
_DIAGNOSTICS: Final = "OBDInfo BandwidthMonitor Prometheus Profiling ServerTrace ConsoleLog ServerInfo TopLocksInfo"
_BUILT_IN: Final = {
    "readonly": [["s3:GetBucketLocation", "s3:GetObject"]],
    "writeonly": [["s3:PutObject"]],
    "readwrite": [["s3:*"]],
    "consoleAdmin": [["admin:*"], ["kms:*"], ["s3:*"]],
    "diagnostics": [[f"admin:{name}" for name in _DIAGNOSTICS.split()]],
}
"""The actions in each statement of the policies that MinIO exports but does not store."""
_RESTRICTIONS: Final = {
    ("api", "root_access"): "on",
    ("api", "cors_allow_origin"): "*",
    ("policy_plugin", "url"): "",
    ("policy_opa", "url"): "",
    ("etcd", "endpoints"): "",
}
"""Settings that decide who has access, with their defaults."""
_IN_USE: Final = (
    "endpoint",
    "url",
    "broker",
    "brokers",
    "address",
    "nsqd_address",
    "dsn_string",
    "connection_string",
    "server_addr",
    "config_url",
    "region",
    "name",
)


class Configuration:
    """Collects the documents of one drive.

    `root_secret`: some releases sign service accounts with it. `omissions`: what cannot be taken over."""

    def __init__(self, root_secret: str) -> None:
        self.omissions: list[str] = []
        self._root_secret = root_secret
        self._tables: dict[str, dict[str, Any]] = defaultdict(dict)
        for name, actions in _BUILT_IN.items():
            statements = [
                {"Effect": "Allow", "Action": each, **({"Resource": ["arn:aws:s3:::*"]} if "s3:" in each[0] else {})}
                for each in actions
            ]
            self._tables["policies"][name] = {"Version": "2012-10-17", "Statement": statements}

    def add(self, name: str, content: bytes) -> None:
        """Add config.json or a document below iam/. Raises Unreadable."""
        if not content.startswith(b"{"):
            raise Unreadable("it is encrypted")
        with parsing():
            document = json.loads(content)
            if name == "config.json":
                self._check_settings(document)
                return
            for table, pattern in _TABLES.items():
                if found := pattern.fullmatch(name):
                    self._add_row(table, found[1], document)
                    return
        raise Unreadable("it is an unknown kind of identity record")

    def identity_export(self) -> bytes:
        """The identities as `mc admin cluster iam export` would write them."""
        content = io.BytesIO()
        with zipfile.ZipFile(content, "w") as archive:
            for table, rows in self._tables.items():
                archive.writestr(f"iam-assets/{table}.json", json.dumps(rows))
        return content.getvalue()

    def _add_row(self, table: str, name: str, row: Any) -> None:
        if table == "policies":
            row = row.get("Policy", row)
        elif table in ("users", "svcaccts"):
            row = row["credentials"]
        if table == "svcaccts":
            signed, _, signature = row["sessionToken"].rpartition(".")
            valid = (
                hmac.digest(key.encode(), signed.encode(), "sha512") for key in (row["secretKey"], self._root_secret)
            )
            if urlsafe_b64decode(signature + "==") not in valid:
                self.omissions.append(f"service account {name} is skipped: it is not valid with this root password")
                return
            claims = json.loads(urlsafe_b64decode(signed.partition(".")[2] + "=="))
            policy = json.loads(b64decode(claims["sessionPolicy"])) if claims.get("sessionPolicy") else None
            row = {**row, "parent": row["parentUser"], "claims": claims, "sessionPolicy": policy}
        self._tables[table][name] = row

    def _check_settings(self, document: Any) -> None:
        for subsystem, targets in document.items():
            for target, pairs in targets.items():
                values = {pair["key"]: pair["value"] for pair in pairs or () if pair["value"]}
                for key, value in values.items():
                    if _RESTRICTIONS.get((subsystem, key), value) != value:
                        raise Unreadable(
                            f"the setting `{subsystem} {key}` controls access and would be lost; if that is "
                            "acceptable, remove it with `mc admin config reset`"
                        )
                if values.get("enable") != "off" and values.keys() & _IN_USE:
                    name = subsystem if target == "_" else f"{subsystem}:{target}"
                    self.omissions.append(f"MinIO's setting {name} is not taken over; see docs/reference/migrating.md")
