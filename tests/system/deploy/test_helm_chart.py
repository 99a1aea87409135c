"""The Helm chart renders what Kubernetes accepts, refuses mistakes by name, and is what its page says."""

import base64
import re
import runpy
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import kubernetes_validate
import pytest
import yaml

from app.config.settings import ACCEPTED_NAMES, OLD_NAMES, SETTINGS, Settings, resolve_settings
from tests.chaos.upgrade.releases import COMMITS
from tests.support import helm
from tests.support.server import ROOT, clean_environment

PAGE = (ROOT / "docs/reference/kubernetes.md").read_text()
EXAMPLES = [yaml.safe_load(text) for text in re.findall(r"^```yaml\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)]
EVERYTHING = {
    "fullnameOverride": "s3",
    "image": {"tag": "1", "pullSecrets": ["registry"]},
    "secrets": {"existing": "keys", "more": "other-keys"},
    "managers": {"replicas": 5, "affinity": {"podAntiAffinity": {}}, "priorityClassName": "high"},
    "fileHosts": {
        "devices": 3,
        "tolerations": [{"key": "storage", "operator": "Exists"}],
        "extraEnv": [{"name": "ZAPFS_SCRUB_DAYS", "value": "14"}],
        "extraVolumes": [{"name": "more", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "more", "mountPath": "/more"}],
    },
    "gateways": {"nodeSelector": {"disk": "none"}, "podAnnotations": {"a": "b"}, "podLabels": {"c": "d"}},
    "service": {"type": "NodePort", "nodePort": 30082, "labels": {"e": "f"}, "annotations": {"g": "h"}},
    "tls": {"secret": "certificate", "listeners": ["s3", "admin", "operations"]},
    "serviceAccount": {"existing": "storage"},
    "ipv6": True,
    "declaredState": {"file": '[[bucket]]\nname = "photos"\n', "secret": "app-keys"},
}
REPLICATED = {
    "database": {"members": 3, "backup": {"to": "https://backup.example.com/zapfs", "keep": 9}},
    "fileHosts": {"devices": 2, "redundancy": "2+1"},
    "settings": {"node_tls": "require", "backup_access_key": "backups"},
}
CONSOLE = EXAMPLES[3]
VALUES = [{}, *EXAMPLES, EVERYTHING, REPLICATED]
SECRET_SETTINGS = {name for name, setting in SETTINGS.items() if setting.metadata["secret"]}
SECRETS_OF = {  # beside the token for metrics
    "server": {"iam_master_key", "root_access_key", "root_secret_key"},
    "manager": {"cluster_secret", "iam_master_key", "root_access_key", "root_secret_key"},
    "gateway": {"cluster_secret", "iam_master_key", "metadata_url"},
    "file": {"cluster_secret"},
    "add-devices": {"root_access_key", "root_secret_key"},
    "apply": {"root_access_key", "root_secret_key"},
    "test": {"root_access_key", "root_secret_key"},
}


def console_with(**changes: Any) -> dict[str, Any]:
    return CONSOLE | {"consoleIngress": CONSOLE["consoleIngress"] | changes}


def pods(objects: list[dict[str, Any]]) -> Iterator[tuple[str, dict[str, Any]]]:
    """(component, spec) of every pod that the objects make."""
    for each in objects:
        template = each if each["kind"] == "Pod" else each.get("spec", {}).get("template")
        if template:
            yield template["metadata"]["labels"]["app.kubernetes.io/component"], template["spec"]


def files_of(objects: list[dict[str, Any]]) -> dict[str, str]:
    """The files of all ConfigMaps."""
    return {name: text for each in objects if each["kind"] == "ConfigMap" for name, text in each["data"].items()}


def templates(objects: list[dict[str, Any]]) -> dict[str, Any]:
    """The pod templates of the workloads, by name."""
    return {
        each["metadata"]["name"]: each["spec"]["template"] for each in objects if "template" in each.get("spec", {})
    }


def test_helm_finds_nothing_to_complain_about() -> None:
    done = helm.run("lint", "--strict", str(helm.CHART))
    assert done.returncode == 0, done.stdout


@pytest.mark.parametrize(
    "values", VALUES, ids=["defaults", "server", "cluster", "tls", "console", "backup", "everything", "replicated"]
)
def test_kubernetes_accepts_rendered_manifests(values: dict[str, Any]) -> None:
    objects = helm.manifests(values, "--is-upgrade")
    for each in objects:
        check = {"Certificate": certificate, "ServiceMonitor": service_monitor}.get(each["kind"])
        if check is not None:
            check(each)
            continue
        for version in ("1.27", "1.37"):
            kubernetes_validate.validate(each, version, strict=True)
    names = [(each["kind"], each["metadata"]["name"]) for each in objects]
    assert len(set(names)) == len(names)


def certificate(made: dict[str, Any]) -> None:
    """What cert-manager.io/v1 needs and knows of what is used."""
    assert made["apiVersion"] == "cert-manager.io/v1"
    assert made["spec"].keys() == {"secretName", "issuerRef", "dnsNames", "privateKey"}
    assert made["spec"]["issuerRef"] == {"group": "cert-manager.io", "kind": "ClusterIssuer", "name": "letsencrypt"}
    assert made["spec"]["dnsNames"] == ["s3.example.com"], "Let's Encrypt rejects names of the cluster"


def service_monitor(made: dict[str, Any]) -> None:
    """The same of monitoring.coreos.com/v1."""
    assert made["apiVersion"] == "monitoring.coreos.com/v1"
    assert made["spec"].keys() == {"jobLabel", "selector", "endpoints"}
    assert [each["port"] for each in made["spec"]["endpoints"]] == ["admin", "operations"]
    for each in made["spec"]["endpoints"]:
        assert each.keys() == {"port", "path", "interval", "scheme", "authorization"}
        assert each["authorization"] == {"credentials": {"name": "zapfs-secrets", "key": "metrics_token"}}


@pytest.mark.parametrize(
    "values", VALUES, ids=["defaults", "server", "cluster", "tls", "console", "backup", "everything", "replicated"]
)
def test_pods_have_no_more_rights_and_secrets_than_they_need(values: dict[str, Any]) -> None:
    for component, spec in pods(helm.manifests(values, "--is-upgrade")):
        assert spec["automountServiceAccountToken"] is False
        assert spec["enableServiceLinks"] is False, "ZAPFS_PORT of a Service is no setting"
        assert spec["securityContext"]["runAsNonRoot"] is True
        assert spec["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        for container in [*spec["containers"], *spec.get("initContainers", [])]:
            assert container["securityContext"] == {
                "allowPrivilegeEscalation": False,
                "readOnlyRootFilesystem": True,
                "capabilities": {"drop": ["ALL"]},
            }
        if component in SECRETS_OF:
            (volume,) = (each["projected"] for each in spec["volumes"] if each["name"] == "secrets")
            needed = [each["secret"] for each in volume["sources"] if not each["secret"].get("optional")]
            from_variables = {"metadata_url"} if values is REPLICATED else set()
            assert {item["key"] for each in needed for item in each["items"]} == SECRETS_OF[component] - from_variables


@pytest.mark.parametrize(("mode", "service", "port"), [("server", "admin", 8060), ("cluster", "ops", 8085)])
def test_the_declared_state_is_sent_unchanged_to_a_node_with_the_database(mode: str, service: str, port: int) -> None:
    text = '\ufeff  # {{ not a template }} <&>\r\n[[bucket]]\r\nname = "photos"'
    tls = {"certManager": {"enabled": True, "issuer": {"name": "own"}}, "listeners": ["admin", "operations"]}
    objects = helm.manifests({"mode": mode, "fullnameOverride": "z", "declaredState": {"file": text}, "tls": tls})
    named = {(each["kind"], each["metadata"]["name"]): each for each in objects}
    assert named["ConfigMap", "z-state"]["data"] == {"state.toml": text}
    (container,) = dict(pods(objects))["apply"]["containers"]
    endpoint = urlsplit(next(each["value"] for each in container["env"] if each["name"] == "ZAPFS_ENDPOINT"))
    assert (endpoint.scheme, endpoint.port, str(endpoint.hostname).split(".")[0]) == ("https", port, f"z-{service}")
    assert named["Service", f"z-{service}"]["spec"]["ports"][0]["port"] == port
    assert endpoint.hostname in named["Certificate", "z"]["spec"]["dnsNames"]


def test_probes_speak_tls_where_the_pods_do() -> None:
    for listeners, schemes in ((["s3"], {"HTTP"}), (["s3", "admin", "operations"], {"HTTPS"})):
        objects = helm.manifests({"tls": {"secret": "certificate", "listeners": listeners}})
        probes = [
            container[probe]["httpGet"]["scheme"]
            for component, spec in pods(objects)
            for container in spec["containers"]
            for probe in ("startupProbe", "readinessProbe", "livenessProbe")
            if component in ("manager", "file", "gateway")
        ]
        assert len(probes) == 9
        assert set(probes) == schemes


def test_secrets_are_in_the_secret_alone_and_new_for_each_cluster() -> None:
    first, second = helm.manifests(), helm.manifests()
    (secret,) = (each for each in first if each["kind"] == "Secret")
    (other,) = (each for each in second if each["kind"] == "Secret")
    assert secret["immutable"] is True
    values = {name: base64.b64decode(value).decode() for name, value in secret["data"].items()}
    rest = yaml.safe_dump([each for each in first if each["kind"] != "Secret"])
    assert not [name for name, value in values.items() if value in rest]
    assert not secret["data"].items() & other["data"].items()
    for name in ("cluster_secret", "iam_master_key"):
        assert len(base64.b64decode(values[name])) == 32


def test_settings_arrive_as_they_were_given(tmp_path: Path) -> None:
    given = {
        "ldap_user_filter": '(name="{user}\\\\")',
        "inline_bytes": 8192,
        "encrypt_by_default": True,
        "trusted_proxies": ["10.0.0.0/8", "fd00::/8"],
        "disk_reserve_bytes": 10**12,
    }
    (tmp_path / "zapfs.toml").write_text(files_of(helm.manifests({"settings": given}))["zapfs.toml"])
    settings = resolve_settings({}, {}, tmp_path / "zapfs.toml").plain()
    assert {name: settings[name] for name in given} == given


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"managers": {"replicas": 2}}, "'/managers/replicas': value must be one of 1, 3, 5"),
        ({"fileHost": {"replicas": 2}}, "additional properties 'fileHost' not allowed"),
        ({"fileHosts": {"storage": {"size": "100GB"}}}, "'/fileHosts/storage/size': '100GB' does not match"),
        ({"database": {"members": 2}}, "'/database/members': value must be one of"),
        ({"database": {"members": 3}, "image": {"tag": "0.2.0"}}, "database.members: gateways of release 0.2.0"),
        ({"fileHosts": {"redundancy": "4+2"}}, "fileHosts.redundancy: 4+2 needs 6 devices, but the file hosts have 3"),
        ({"settings": {"node_tls": "maybe"}}, "settings.node_tls: must be off, prefer or require"),
        ({"ingress": {"enabled": True}}, "ingress.hosts: name at least one host"),
        (console_with(host=""), "consoleIngress.host: name the host"),
        (console_with(path="/console"), "consoleIngress.path: the chart appends /console"),
        (console_with(tlsSecret=""), "consoleIngress.tlsSecret: name the Secret"),
        (console_with(trustedProxies=[]), "consoleIngress.trustedProxies: list the addresses"),
        (CONSOLE | {"networkPolicy": {}}, "networkPolicy.consoleFrom: select the pods"),
        (CONSOLE | {"ingress": {"hosts": ["*.example.com"]}}, "consoleIngress.host: S3 is served at *.example.com"),
        (CONSOLE | {"settings": {"s3_domain": "a.test, Example.com"}}, "S3 is served at *.Example.com"),
        (CONSOLE | {"settings": {"public_s3_url": "https://console.example.com:8082"}}, "S3 is served at console."),
        ({"tls": {"certManager": {"enabled": True}}}, "tls.certManager.issuer.name: name the Issuer"),
        ({"settings": {"ZAPFS_OIDC_CLIENT_SECRET": "a"}}, "'ZAPFS_OIDC_CLIENT_SECRET' not allowed"),
        ({"settings": {"log_levle": "debug"}}, "'/settings': additional properties 'log_levle' not allowed"),
        ({"tls": {"certManager": {"enabled": True, "issuer": {"name": "letsencrypt"}}}}, "would have no name"),
        ({"settings": {"node_id": "a"}}, "settings.node_id: this setting is determined by the pods' names; remove it"),
        ({"settings": {"root_secret_key": "a"}}, "settings.root_secret_key: this is a secret"),
        (
            {"settings": {"region": {"name": "a"}}},
            "settings.region: the value must be a string, a number, true, false or a list",
        ),
    ],
)
def test_a_mistake_is_refused_by_name(values: dict[str, Any], message: str) -> None:
    done = helm.template(values)
    assert done.returncode != 0
    assert message in done.stderr


@pytest.mark.parametrize("name", [name for name in ACCEPTED_NAMES if OLD_NAMES.get(name, name) in SECRET_SETTINGS])
def test_a_secret_setting_is_refused_or_moved_to_a_secret(name: str) -> None:
    done = helm.template({"settings": {name: "do-not-show"}})
    assert "do-not-show" not in done.stdout + done.stderr
    if name not in ("oidc_client_secret", "iam_master_keys_more"):  # the chart of 0.2.0 accepted these
        assert f"settings.{name}: this is a secret" in done.stderr
        return
    objects = [each for each in yaml.safe_load_all(done.stdout) if each]
    key = OLD_NAMES.get(name, name)
    (secret,) = (each for each in objects if each["metadata"]["name"] == "zapfs-settings")
    assert base64.b64decode(secret["data"][key]) == b"do-not-show"
    assert mounted_secrets(dict(pods(objects))["manager"])[key] == "zapfs-settings"


def mounted_secrets(spec: dict[str, Any]) -> dict[str, str]:
    """File name -> the Secret that provides it."""
    (volume,) = (each["projected"] for each in spec["volumes"] if each["name"] == "secrets")
    return {item["path"]: each["secret"]["name"] for each in volume["sources"] for item in each["secret"]["items"]}


def test_each_role_can_receive_exactly_its_secret_settings() -> None:
    specs = dict(pods([*helm.manifests(), *helm.manifests({"mode": "server"})]))
    for component, role in {"server": "server", "manager": "manager", "gateway": "metadata", "file": "file"}.items():
        wanted = {name for name in SECRET_SETTINGS if role in SETTINGS[name].metadata["roles"]}
        assert mounted_secrets(specs[component]).keys() - {"root_access_key"} == wanted


@pytest.mark.parametrize("mode", ["cluster", "server"])
def test_every_pod_and_container_gets_the_values_of_its_role(mode: str) -> None:
    placement = {"nodeSelector": {"a": "b"}, "tolerations": [{"operator": "Exists"}], "priorityClassName": "high"}
    mount = {"name": "ca", "mountPath": "/ca"}
    role = placement | {
        "resources": {"limits": {"memory": "1Gi"}},
        "extraVolumes": [{"name": "ca", "configMap": {"name": "ca"}}],
        "extraVolumeMounts": [mount],
    }
    values = {"mode": mode} | dict.fromkeys(("server", "managers", "fileHosts", "gateways", "database"), role)
    for component, spec in pods(helm.manifests(values)):
        assert {name: spec[name] for name in placement} == placement
        for container in [*spec["containers"], *spec.get("initContainers", [])]:
            assert container["resources"]["limits"] == {"memory": "1Gi"}
            assert container["resources"]["requests"].keys() == {"cpu", "memory"}
            assert (mount in container["volumeMounts"]) == (component != "test")
            assert {each["name"] for each in container["volumeMounts"]} <= {
                "data",
                "disk-0",
                *(each["name"] for each in spec["volumes"]),
            }


def test_an_affinity_does_not_remove_the_rule_of_one_node_for_each_pod() -> None:
    required = "requiredDuringSchedulingIgnoredDuringExecution"
    own = {"topologyKey": "rack", "labelSelector": {"matchLabels": {"a": "b"}}}
    values = {"managers": {"affinity": {"podAntiAffinity": {required: [own]}}}}
    specs = dict(pods(helm.manifests(values)))
    for component, keys in {"manager": ["rack", "kubernetes.io/hostname"], "file": ["kubernetes.io/hostname"]}.items():
        terms = specs[component]["affinity"]["podAntiAffinity"][required]
        assert [term["topologyKey"] for term in terms] == keys
        assert terms[-1]["labelSelector"]["matchLabels"]["app.kubernetes.io/component"] == component
    assert "affinity" not in specs["add-devices"]
    assert "affinity" not in dict(pods(helm.manifests({"allowSharedNodes": True})))["file"]


def test_rendering_without_a_cluster_neither_converts_the_database_nor_switches_tls() -> None:
    objects = helm.manifests()
    assert [each["name"] for each in dict(pods(objects))["database"]["containers"]] == ["mariadb"]
    assert "node_tls" not in str(objects)
    assert "node_tls" not in str(helm.manifests({"settings": {"node_tls": False}})), "release 0.2.0 rejects the name"


def settings_of(objects: list[dict[str, Any]], component: str, directory: Path) -> Settings:
    """The settings that the first pod of a component reads, if all optional secrets exist."""
    spec = dict(pods(objects))[component]
    directory.mkdir()
    for name in mounted_secrets(spec).keys() & {"backup_secret_key", "ldap_bind_password", "database_password"}:
        (directory / name).write_text("secret-value")
    (directory / "cluster_secret").write_text(base64.b64encode(bytes(range(32))).decode())
    known = {"POD_NAME": f"zapfs-{component}-0", "POD_IP": "10.0.0.1", "ZAPFS_ZONE": "ip-10-0-0-1.ec2.internal"}
    for each in spec["containers"][0]["env"]:
        value = each.get("value", known.get(each["name"], "value"))
        known[each["name"]] = re.sub(r"\$\((\w+)\)", lambda match: known[match[1]], value)
    if "ZAPFS_CONFIG" in known:
        (directory / "toml").write_text(files_of(objects)[Path(known["ZAPFS_CONFIG"]).name])
        known["ZAPFS_CONFIG"] = str(directory / "toml")
    known.pop("ZAPFS_ENDPOINT", None)
    return resolve_settings({}, known | {"CREDENTIALS_DIRECTORY": str(directory)})


def test_the_vitess_address_of_the_manual_reaches_the_gateway_and_its_migration(tmp_path: Path) -> None:
    (url,) = re.findall(r"metadata_url='(mysql://.*@vtgate.*)'", PAGE)
    objects = helm.manifests({"database": {"existing": "vitess"}, "networkPolicy": {"enabled": True}}, "--is-upgrade")
    specs = dict(pods(objects))
    assert "database" not in specs
    assert "3306" not in str([each for each in objects if each["kind"] != "Secret"])
    assert [each["spec"]["policyTypes"] for each in objects if each["kind"] == "NetworkPolicy"] == [["Ingress"]] * 2
    assert mounted_secrets(specs["gateway"])["metadata_url"] == "vitess"
    (migration,) = specs["gateway"]["initContainers"]
    variables = {variable["name"]: variable.get("valueFrom") for variable in migration["env"]}
    assert variables["ZAPFS_METADATA_URL"] == {"secretKeyRef": {"name": "vitess", "key": "metadata_url"}}
    assert "ZAPFS_METADATA_VERIFY_MEMBERS" not in str(objects)
    assert resolve_settings({}, {"ZAPFS_METADATA_URL": url, "ZAPFS_DATA_DIR": str(tmp_path)}).metadata_url == url


def test_members_gateways_and_file_hosts_get_settings_that_fit_together(tmp_path: Path) -> None:
    ldap = {"ldap_url": "ldaps://ldap", "ldap_tls": "ldaps", "ldap_user_base": "dc=a", "ldap_bind_dn": "cn=a"}
    more = ldap | {
        "ldap_role_map": ["cn=a arn:aws:iam::123456789012:role/readers"],
        "backup_bucket": "https://backup.example.com/state",
    }
    objects = helm.manifests(REPLICATED | {"allowSharedNodes": True, "settings": REPLICATED["settings"] | more})
    member, gateway, host, manager = (
        settings_of(objects, name, tmp_path / name) for name in ("database", "gateway", "file", "manager")
    )
    assert member.advertise == member.database_members[0]
    assert gateway.metadata_url == f"mysql://zapfs:value@{','.join(member.database_members)}/zapfs"
    assert (gateway.database_backup_to, gateway.database_backup_keep) == ("https://backup.example.com/zapfs", 9)
    assert gateway.metadata_verify_members
    assert gateway.node_tls == host.node_tls == "require"
    assert manager.backup_bucket
    (variables,) = (each["env"] for each in dict(pods(objects))["file"]["containers"])
    assert {"name": "ZAPFS_ZONE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}} in variables
    assert member.zone == gateway.zone == manager.zone == host.zone != "default"


@pytest.mark.parametrize(("mode", "component"), [("server", "server"), ("cluster", "gateway")])
def test_one_value_schedules_backups(mode: str, component: str, tmp_path: Path) -> None:
    backup = {"to": "https://s3.example.com/all", "accessKey": "backups", "metadataOnly": True}
    objects = helm.manifests({"mode": mode, "backup": backup | {"intervalSeconds": 1_209_600}})
    found = settings_of(objects, component, tmp_path / component)
    assert (found.server_backup_to, found.backup_access_key, found.server_backup_metadata_only) == (*backup.values(),)
    assert found.server_backup_interval_s == 1_209_600
    assert "backup.accessKey" in helm.template({"mode": mode, "backup": {"to": backup["to"]}}).stderr


def test_file_hosts_get_no_destination_whose_secret_they_lack(tmp_path: Path) -> None:
    settings = {"server_backup_to": "https://s3.example.com/all", "backup_access_key": "backups"}
    objects = helm.manifests({"settings": settings, "backup": None})
    assert not settings_of(objects, "file", tmp_path / "file").server_backup_to


def test_release_that_waits_for_a_restore_creates_nothing() -> None:
    declared = {"declaredState": EVERYTHING["declaredState"], "settings": {"iam_seed": "/seed.toml"}}
    objects = helm.manifests(declared | {"mode": "server", "backup": {"restoring": True}})
    assert "apply" not in dict(pods(objects))
    assert "iam_seed" not in str(objects)
    (container,) = dict(pods(objects))["server"]["containers"]
    assert container.keys().isdisjoint({"args", "startupProbe", "livenessProbe"})


def test_gateways_of_an_earlier_image_get_no_setting_that_they_reject() -> None:
    assert "VERIFY_MEMBERS" not in str(helm.manifests(REPLICATED | {"image": {"tag": "0.3.0"}}))


def test_members_have_separate_nodes_and_a_disruption_budget() -> None:
    objects = helm.manifests(REPLICATED)
    spec = dict(pods(objects))["database"]
    (term,) = spec["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert term["topologyKey"] == "kubernetes.io/hostname"
    budgets = {each["metadata"]["name"]: each["spec"] for each in objects if each["kind"] == "PodDisruptionBudget"}
    assert budgets["zapfs-database"] == {"maxUnavailable": 1, "selector": term["labelSelector"]}
    assert mounted_secrets(spec).keys() == {"cluster_secret", "cluster_secret_secondary", "database_password"}


def test_user_and_group_ids_can_be_left_to_the_platform() -> None:
    ids = ("runAsUser", "runAsGroup", "fsGroup")
    for _, spec in pods(helm.manifests({"podSecurityContext": dict.fromkeys(ids)})):
        assert spec["securityContext"].keys().isdisjoint(ids)
    context = dict(pods(helm.manifests({"database": {"podSecurityContext": {"fsGroup": 5}}})))["database"][
        "securityContext"
    ]
    assert [context[name] for name in ids] == [999, 999, 5]


def test_only_pods_behind_the_ingress_trust_its_proxies_and_links_lead_to_it() -> None:
    objects = helm.manifests(EXAMPLES[1])
    files = files_of(objects)
    for component in ("gateway", "manager", "file"):
        (container,) = dict(pods(objects))[component]["containers"]
        (path,) = (each["value"] for each in container["env"] if each["name"] == "ZAPFS_CONFIG")
        settings = tomllib.loads(files[Path(path).name])
        assert ("trusted_proxies" in settings) == (component == "gateway")
        assert settings["public_s3_url"] == "https://s3.example.com"
    (policy,) = (each for each in objects if (each["kind"], each["metadata"]["name"]) == ("NetworkPolicy", "zapfs-s3"))
    assert policy["spec"]["ingress"][0]["from"] == EXAMPLES[1]["networkPolicy"]["s3From"]


@pytest.mark.parametrize(
    ("mode", "component", "proxies"),
    [("cluster", "manager", ["10.42.0.0/16"]), ("server", "server", ["10.0.0.1/32", "10.42.0.0/16"])],
)
def test_the_console_ingress_publishes_only_the_console(mode: str, component: str, proxies: list[str]) -> None:
    objects = helm.manifests(
        console_with(path="/storage/") | {"mode": mode, "settings": {"trusted_proxies": "10.0.0.1/32"}}
    )
    own = {each["kind"]: each["spec"] for each in objects if each["metadata"]["name"] == "zapfs-console"}
    (rule,) = own["Ingress"]["rules"]
    assert [(each["path"], each["backend"]["service"]["name"]) for each in rule["http"]["paths"]] == [
        ("/storage/console", "zapfs-admin")
    ]
    assert own["Ingress"]["tls"] == [{"secretName": "console-tls", "hosts": [rule["host"]]}]
    assert own["NetworkPolicy"]["podSelector"]["matchLabels"]["app.kubernetes.io/component"] == component
    peers = CONSOLE["networkPolicy"]["consoleFrom"]
    assert own["NetworkPolicy"]["ingress"] == [{"ports": [{"port": "admin"}], "from": peers}]
    files = files_of(objects)
    (container,) = dict(pods(objects))[component]["containers"]
    (path,) = (each["value"] for each in container["env"] if each["name"] == "ZAPFS_CONFIG")
    settings = tomllib.loads(files[Path(path).name])
    assert settings["public_console_url"] == "https://console.example.com/storage"
    assert settings["trusted_proxies"] == proxies


def test_publishing_the_console_restarts_only_the_managers() -> None:
    closed = helm.manifests({"consoleIngress": None})  # as after --reuse-values
    assert not [each for each in closed if each["metadata"]["name"] == "zapfs-console"]
    before, after = templates(closed), templates(helm.manifests(CONSOLE))
    assert [name for name in before if before[name] != after[name]] == ["zapfs-manager"]


def test_changed_settings_get_new_config_maps_and_run_no_job_again() -> None:
    before, after = helm.manifests(), helm.manifests({"settings": {"log_level": "debug"}})
    old = {each["metadata"]["name"]: each["data"] for each in before if each["kind"] == "ConfigMap"}
    for each in after:
        assert each["kind"] != "ConfigMap" or old.get(each["metadata"]["name"], each["data"]) == each["data"]
    changed = {name for name, template in templates(after).items() if templates(before)[name] != template}
    assert changed == {"zapfs-manager", "zapfs-file", "zapfs-gateway"}


def test_each_role_checks_its_settings_with_its_image_and_secrets_before_an_upgrade() -> None:
    values = {"image": {"tag": "0.4.0"}, "managers": {"tag": "0.5.0"}, "secrets": {"more": "more"}}
    assert "check" not in dict(pods(helm.manifests(values))), "Argo CD would run it before the Secrets exist"
    objects = helm.manifests(values, "--is-upgrade")
    for role in ("manager", "file", "gateway"):
        check, serving = (templates(objects)[name]["spec"] for name in (f"zapfs-check-{role}", f"zapfs-{role}"))
        assert check["containers"][0]["image"] == serving["containers"][0]["image"]
        assert mounted_secrets(check) == mounted_secrets(serving)
        assert all(variable in serving["containers"][0]["env"] for variable in check["containers"][0]["env"])


@pytest.mark.parametrize(("level", "code"), [("debug", 0), ("loud", 2)])
def test_the_check_before_an_upgrade_rejects_a_wrong_value(level: str, code: int, tmp_path: Path) -> None:
    objects = helm.manifests({"settings": {"log_level": level}}, "--is-upgrade")
    for name, text in files_of([each for each in objects if each["metadata"]["name"] == "zapfs-check"]).items():
        (tmp_path / name).write_text(text)
    environment = clean_environment(ZAPFS_CONFIG=str(tmp_path / "manager.toml"))
    command = [sys.executable, tmp_path / "check_settings.py"]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, "log_level" in done.stderr) == (code, bool(code))


@pytest.mark.parametrize(("tag", "is_current"), [("0.4.0", False), ("0.5.0", True), ("0.10.0", True)])
def test_pods_are_ready_when_they_have_caught_up_and_get_only_settings_of_their_release(
    tag: str, is_current: bool, tmp_path: Path
) -> None:
    objects = helm.manifests(REPLICATED | {"image": {"tag": tag}})
    probes = {name: spec["containers"][0].get("readinessProbe") for name, spec in pods(objects)}
    assert probes["file"]["httpGet"]["path"] == probes["manager"]["httpGet"]["path"] == "/ready?caught-up"
    assert ("httpGet" in probes["database"]) == is_current
    assert bool(settings_of(objects, "database", tmp_path / "database").database_probe_bind) == is_current
    assert ("replace_devices" in str(files_of(objects))) == is_current
    assert settings_of(objects, "manager", tmp_path / "manager").raft_election_ms == 1000


def test_settings_override_the_defaults_of_the_chart(tmp_path: Path) -> None:
    objects = helm.manifests({"settings": {"raft_election_ms": 500, "replace_devices": False}})
    assert settings_of(objects, "manager", tmp_path / "manager").raft_election_ms == 500
    assert not settings_of(objects, "file", tmp_path / "file").replace_devices


def test_gateways_of_one_revision_get_different_nodes() -> None:
    by_node = dict(pods(helm.manifests()))["gateway"]["topologySpreadConstraints"][0]
    assert (by_node["whenUnsatisfiable"], by_node["matchLabelKeys"]) == ("DoNotSchedule", ["pod-template-hash"])


def test_the_schema_migration_waits_for_the_database(tmp_path: Path) -> None:
    for name, script in {"zapfs": "[ -e failed ] || { : >failed; exit 1; }", "sleep": ""}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    (migrate,) = dict(pods(helm.manifests()))["gateway"]["initContainers"]
    subprocess.run(migrate["command"], cwd=tmp_path, env={"PATH": f"{tmp_path}:/bin"}, check=True)
    assert (tmp_path / "failed").exists()


def test_the_job_leaves_a_new_volume_of_a_known_host_to_that_host() -> None:
    new_devices = runpy.run_path(str(helm.CHART / "files/add_devices.py"))["new_devices"]
    rows = [(1, "a", "in"), (2, "a", "waiting"), (3, "b", "waiting")]
    assert new_devices([dict(zip(("number", "node_id", "state"), row, strict=True)) for row in rows], 1) == [3]


def test_the_job_fails_if_the_managers_stop_responding(tmp_path: Path) -> None:
    listing = '{"devices": [{"number": 1, "node_id": "a", "state": "waiting"}]}'
    (tmp_path / "zapfs").write_text(f"#!/bin/sh\n[ ! -e listed ] || exit 3\n: >listed\necho '{listing}'\n")
    (tmp_path / "zapfs").chmod(0o755)
    command = [sys.executable, helm.CHART / "files/add_devices.py", "a", "1"]
    assert subprocess.run(command, cwd=tmp_path, env={"PATH": str(tmp_path)}, check=False).returncode == 3


def test_a_private_issuer_signs_the_names_of_the_services() -> None:
    objects = helm.manifests({"tls": {"certManager": {"enabled": True, "issuer": {"name": "own-ca"}}}})
    (made,) = (each for each in objects if each["kind"] == "Certificate")
    assert {"zapfs-s3.storage.svc", "zapfs-admin.storage.svc.cluster.local"} <= set(made["spec"]["dnsNames"])


def test_the_alerts_select_the_job_of_a_release_with_any_name() -> None:
    options = ("--set=serviceMonitor.enabled=true", "--show-only=templates/service_monitor.yaml")
    monitor = yaml.safe_load(helm.run("template", "storage", str(helm.CHART), *options).stdout)
    (selector,) = set(re.findall(r'job=~"([^"]+)"', (ROOT / "deploy/prometheus/zapfs.rules.yml").read_text()))
    for endpoint in monitor["spec"]["endpoints"]:
        (rule,) = endpoint["relabelings"]
        assert rule["targetLabel"] == "job"
        assert re.fullmatch(selector, rule["replacement"])


def test_a_subchart_condition_and_a_digest_are_accepted() -> None:
    tag = "0.3.0@sha256:" + "a" * 64
    objects = helm.manifests({"enabled": True, "image": {"tag": tag}, "managers": {"tag": tag}})
    assert {each["metadata"]["labels"]["app.kubernetes.io/version"] for each in objects} == {"0.3.0"}
    assert dict(pods(objects))["manager"]["containers"][0]["image"] == f"zapfs:{tag}"


def test_the_settings_that_the_chart_refuses_exist() -> None:
    text = (helm.CHART / "templates/_settings.tpl").read_text()
    assert set(re.findall(r'"([a-z0-9]+(?:_[a-z0-9]+)+|zone|devices|managers|bootstrap|advertise|dev)"', text)) <= {
        *ACCEPTED_NAMES
    }


def test_the_page_has_every_value_with_its_default() -> None:
    defaults = yaml.safe_load((helm.CHART / "values.yaml").read_text())
    roles = ["server", "managers", "fileHosts", "gateways", "database"]
    documented: dict[str, str] = {}
    for names, default in re.findall(r"^\| (`[^|]*`) \| ([^|]*) \|", PAGE.partition("\n## Values\n")[2], re.MULTILINE):
        for name in re.findall(r"`([^`]+)`", names):
            rest = name.removeprefix("ROLE.")
            found = [name] if rest == name else [f"{role}.{rest}" for role in roles if has(defaults[role], rest)]
            assert found, name
            assert not documented.keys() & set(found)
            documented |= dict.fromkeys(found, default.strip("`"))
    assert documented.keys() == set(leaves(defaults, documented, ""))
    for name, default in documented.items():
        value = defaults
        for part in name.split("."):
            value = value[part]
        assert default == "…" or yaml.safe_load(default) == value, name


def has(values: Any, path: str) -> bool:
    first, _, rest = path.partition(".")
    return first in values and (not rest or has(values[first], rest))


def leaves(values: dict[str, Any], documented: dict[str, str], above: str) -> Iterator[str]:
    """Paths of the values; the page decides which maps it explains as a whole."""
    for name, value in values.items():
        if isinstance(value, dict) and value and above + name not in documented:
            yield from leaves(value, documented, f"{above}{name}.")
        else:
            yield above + name


def test_helper_containers_get_only_the_extras_that_they_can_use() -> None:
    usable = {"name": "ca", "mountPath": "/ca"}
    role = {
        "extraEnv": [{"name": "TZ", "value": "UTC"}, {"name": "ZAPFS_ZONE", "value": "$(POD_NAME)"}],
        "extraVolumes": [
            {"name": "ca", "configMap": {"name": "ca"}},
            {"name": "logs", "persistentVolumeClaim": {"claimName": "logs"}},
        ],
        "extraVolumeMounts": [
            usable,
            {"name": "logs", "mountPath": "/logs", "subPathExpr": "$(POD_NAME)"},
            {"name": "data", "mountPath": "/audit", "subPath": "audit"},
        ],
    }
    specs = dict(pods(helm.manifests({"managers": role, "gateways": role})))
    (job,), (migrate,) = specs["add-devices"]["containers"], specs["gateway"]["initContainers"]
    assert {each["name"] for each in specs["add-devices"]["volumes"]} == {"tmp", "settings", "secrets", "ca"}
    assert [each for each in job["volumeMounts"] if each in role["extraVolumeMounts"]] == [usable]
    assert [each["name"] for each in job["env"] if each in role["extraEnv"]] == ["TZ"]
    assert "logs" not in {each["name"] for each in migrate["volumeMounts"]}
    for component in ("manager", "gateway"):
        assert specs[component]["containers"][0]["volumeMounts"][-3:] == role["extraVolumeMounts"]


def test_a_secret_of_digits_keeps_its_digits() -> None:
    objects = helm.manifests({"settings": {"oidc_client_secret": 12345678901}})
    (secret,) = (each for each in objects if each["metadata"]["name"].endswith("-settings"))
    assert base64.b64decode(secret["data"]["oidc_client_secret"]) == b"12345678901"


@pytest.mark.parametrize("mode", ["cluster", "server"])
@pytest.mark.parametrize("release", [pytest.param(COMMITS[name], id=name) for name in COMMITS if name != "0.1.0"])
def test_the_chart_renders_with_the_reused_defaults_of_an_earlier_release(tmp_path, release, mode):
    chart = shutil.copytree(helm.CHART, tmp_path / "zapfs")
    defaults = subprocess.check_output(["git", "show", f"{release}:./values.yaml"], cwd=helm.CHART)
    (chart / "values.yaml").write_bytes(defaults)
    options = "ingress.enabled=true,ingress.hosts={s3.example.com},serviceMonitor.enabled=true"
    certificate = "tls.certManager.enabled=true,tls.certManager.issuer.name=letsencrypt"
    done = helm.run("template", "zapfs", str(chart), "--set", f"mode={mode},{options},{certificate}")
    assert done.returncode == 0, done.stderr
