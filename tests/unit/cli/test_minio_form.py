"""MinIO's arguments and variables become settings, or errors that name the cause."""

import pytest

from app.cli.command import parse_arguments
from app.cli.minio_start.form import translate
from app.config.settings import DEV_ACCESS_KEY, DEV_SECRET_KEY, Settings, SettingsError, resolve_settings
from app.config.values import Bind

STRONG = {"MINIO_ROOT_USER": "ops@example.com", "MINIO_ROOT_PASSWORD": "corréct horse battery/staple"}


def translated(line, **environ):
    given = parse_arguments(["server", *line.split()])
    return translate(given, given.minio_flags, environ)


@pytest.fixture(autouse=True)
def _without_a_default_data_directory(tmp_path, monkeypatch):
    """The checkout has one after `make run`."""
    monkeypatch.chdir(tmp_path)


def start(line, **environ):
    """The settings that a child process would receive, and the notices."""
    form = translated(line, **environ)
    return Settings.from_plain(resolve_settings({}, environ, None, form.settings).plain()), "\n".join(form.notices)


def test_variables_alone_start_a_new_installation_but_do_not_change_another(tmp_path):
    environ = STRONG | {"ZAPFS_DATA_DIR": str(tmp_path)}
    settings, _ = start("", **environ)
    assert (settings.data_dir, settings.s3_bind.port) == (tmp_path / ".zapfs", 9000)
    assert not translated("--dev", **environ).settings
    (tmp_path / "zapfs.json").touch()
    settings, notices = start("", MINIO_VOLUMES="/mnt/data", **environ)
    assert (settings.minio_compatibility, settings.root_keys, settings.s3_bind.port) == (False, None, 8082)
    assert "NOT APPLIED" in notices


def test_earlier_installation_keeps_its_directory_and_lists_the_ignored_variables(tmp_path):
    (tmp_path / "zapfs.json").touch()
    environ = {"MINIO_CONFIG_ENV_FILE": "/missing", "MINIO_API_ROOT_ACCESS": "off", "ZAPFS_DATA_DIR": str(tmp_path)}
    settings, notices = start("--console-address :9090", **environ)
    assert settings.data_dir == tmp_path
    assert "0.3.0: MINIO_API_ROOT_ACCESS, MINIO_CONFIG_ENV_FILE" in notices


def test_environment_file_names_the_volume_and_overrides_variables(tmp_path):
    lines = [
        "# comment",
        f'MINIO_VOLUMES="{tmp_path}/v" # disk',
        "export MINIO_ROOT_USER='ann'",
        "MINIO_OPTS=--address :7",
    ]
    (tmp_path / "env").write_text("\r\n".join(lines), encoding="utf-8-sig")
    settings, _ = start("", MINIO_CONFIG_ENV_FILE=f"{tmp_path}/env", ZAPFS_DATA_DIR=f"{tmp_path}/default", **STRONG)
    assert (settings.data_dir, settings.root_access_key, settings.s3_bind.port) == (tmp_path / "v/.zapfs", "ann", 7)


def test_flags_can_precede_the_command_and_separate_directories():
    given = parse_arguments(["minio", "-S", "/certs", "server", "/a", "-address=:1", "/b"])
    assert (given.directories, given.minio_flags) == (["/a", "/b"], {"--certs-dir": "/certs", "--address": ":1"})


def test_configuration_directory_supplies_all_certificates(tmp_path):
    for folder in ("certs", "certs/example.com", "certs/CAs"):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "public.crt").touch()
    settings, _ = start(f"/data --config-dir={tmp_path}")
    assert settings.tls_keys == (f"{tmp_path}/certs/private.key", f"{tmp_path}/certs/example.com/private.key")


@pytest.mark.parametrize("image", ["minio", "bitnami"])
def test_the_image_has_no_well_known_credentials_and_says_how_to_set_them(tmp_path, image):
    settings, notices = start(str(tmp_path), REPLACED_IMAGE=image)
    assert settings.root_keys is None
    assert "set MINIO_ROOT_USER and MINIO_ROOT_PASSWORD" in notices
    settings.data_dir.mkdir()
    (settings.data_dir / "zapfs.json").touch()
    assert "set MINIO_ROOT_USER and MINIO_ROOT_PASSWORD" in start(str(tmp_path), REPLACED_IMAGE=image)[1]
    assert "no default credentials" not in start(str(tmp_path), REPLACED_IMAGE=image, **STRONG)[1]


def test_ldap_variables_become_settings_unless_they_are_disabled():
    values = {"SERVER_ADDR": "ldap.test", "USER_DN_SEARCH_BASE_DN": "dc=test", "GROUP_SEARCH_FILTER": "(|(a=%d)(b=%s))"}
    environ = {f"MINIO_IDENTITY_LDAP_{name}": value for name, value in values.items()}
    settings, _ = start("/data", **environ)
    assert (settings.ldap_url, settings.ldap_group_filter) == ("ldaps://ldap.test:636", "(|(a={dn})(b={user}))")
    assert start("/data", MINIO_IDENTITY_LDAP_SERVER_STARTTLS="on", **environ)[0].ldap_tls == "starttls"
    assert not start("/data", MINIO_IDENTITY_LDAP_ENABLE="off", **environ)[0].ldap_url


def test_webhook_token_is_in_a_private_file_while_the_server_runs():
    values = {"ENABLE": "on", "ENDPOINT": "http://hook.test/a", "AUTH_TOKEN": "Bearer token"}
    form = translated("/data", **{f"MINIO_NOTIFY_WEBHOOK_{name}_one": value for name, value in values.items()})
    (file,) = form.files
    assert f"arn:minio:sqs::one:webhook http://hook.test/a {file}" in form.settings["notification_targets"]
    with form.providing_files():
        assert (file.read_text(), file.stat().st_mode & 0o777) == ("token", 0o600)
    assert not file.exists()


def test_directory_turns_on_compatibility_and_minios_ports_over_the_images_variables(tmp_path):
    settings, notices = start(f"{tmp_path}", ZAPFS_S3_BIND="0.0.0.0:8082", ZAPFS_DATA_DIR="/data", **STRONG)
    assert settings.minio_compatibility
    assert (settings.s3_bind, settings.admin_bind) == (Bind("0.0.0.0", 9000), Bind("127.0.0.1", 9001))
    assert (settings.data_dir, settings.root_keys) == (tmp_path / ".zapfs", tuple(STRONG.values()))
    assert "minio_compatibility is on" in notices
    assert "warning" not in notices


@pytest.mark.parametrize("file", ["zapfs.json", "position", "metadata/zapfs.db", "chunks/device-0/segment"])
def test_existing_installation_stays_in_place_even_without_its_marker(tmp_path, file):
    (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / file).touch()
    assert start(str(tmp_path))[0].data_dir == tmp_path


def test_own_flag_overrides_minios_default(tmp_path):
    form = translated(str(tmp_path))
    assert resolve_settings({"s3_bind": "127.0.0.1:7"}, {}, None, form.settings).s3_bind == Bind("127.0.0.1", 7)


def test_console_takes_a_free_port_beside_another_s3_port():
    assert start("--address localhost:9100")[0].admin_bind == Bind("127.0.0.1", 0)
    assert start("--address [::1]:9100 --console-address :9101")[0].admin_bind == Bind("0.0.0.0", 9101)


def test_ranges_expand_in_order_with_their_padding():
    settings, _ = start("/m{1...2}/d{09...10}")
    assert settings.devices == tuple(f"/m{m}/d{d}/zapfs" for m in (1, 2) for d in ("09", "10"))
    assert str(settings.data_dir) == "/m1/d09/zapfs-server"


@pytest.mark.parametrize("pair", [("minioadmin", "minioadmin"), ("abc", "12345678"), (DEV_ACCESS_KEY, DEV_SECRET_KEY)])
def test_weak_credentials_are_accepted_with_a_warning(pair):
    settings, notices = start("/data", MINIO_ACCESS_KEY=pair[0], MINIO_SECRET_KEY=pair[1])
    assert settings.root_keys == pair
    assert "warning: the root password" in notices


def test_readable_secret_file_overrides_the_variable(tmp_path):
    (tmp_path / "password").write_bytes(b"\xef\xbb\xbffrom-the-file\r\n")
    settings, _ = start("/data", **STRONG, MINIO_ROOT_PASSWORD_FILE=str(tmp_path / "password"))
    assert settings.root_secret_key == "from-the-file"


@pytest.mark.parametrize(("text", "seconds"), [("1h30m", 5_400), ("1.5h", 5_400), ("500ms", 1), ("0s", 86_400)])
def test_expiry_of_uploads_replaces_only_the_default_of_a_new_store(text, seconds):
    settings, _ = start("/data", MINIO_API_STALE_UPLOADS_EXPIRY=text)
    assert (settings.minio_upload_expiry_s, settings.upload_expiry_s) == (seconds, None)


def test_harmless_variables_are_named_without_their_values():
    settings, notices = start("/data --quiet", MINIO_SUBNET_API_KEY="key:c2VjcmV0", MINIO_SITE_REGION="eu-west-3")
    assert "ignored: --quiet, MINIO_SUBNET_API_KEY" in notices
    assert "c2VjcmV0" not in notices
    assert settings.region == "eu-west-3"


@pytest.mark.parametrize(
    ("line", "environ", "cause"),
    [
        ("http://minio{1...4}/data", {}, "docs/reference/cluster.md"),
        ("/data{1..4}", {}, "write a range as in"),
        ("/data{4...1}", {}, "must ascend"),
        ("/d{1...999}/{1...999}", {}, "at most 1020 disks"),
        ("/data --sftp=address=:22", {}, "--sftp is not supported"),
        ("/data", {"MINIO_API_STALE_UPLOADS_EXPIRY": "24"}, "must be a duration"),
        ("/data", {"MINIO_API_ROOT_ACCESS": "off"}, "root cannot be turned off"),
        ("/data", {"MINIO_KMS_KES_ENDPOINT": "https://kes.test"}, "encryption-keys.md"),
        ("/data", {"MINIO_POLICY_PLUGIN_URL": "https://opa.test"}, "use IAM policies"),
        ("/data", {"MINIO_NOTIFY_KAFKA_ENABLE_one": "on"}, "ZAPFS_NOTIFICATION_TARGETS"),
        ("/data", {"MINIO_AUDIT_WEBHOOK_ENABLE": "on"}, "MINIO_AUDIT_WEBHOOK_ENDPOINT"),
        ("/data", {"MINIO_BROWSER": "of"}, "MINIO_BROWSER: must be on or off"),
        ("/data", {"MINIO_DEFAULT_BUCKETS": "photos:open"}, "MINIO_DEFAULT_BUCKETS"),
        ("/data", {"MINIO_CONFIG_ENV_FILE": "/missing"}, "Mount the file"),
        ("/data", {"MINIO_VOLUMES": "/mnt/data"}, "different directories"),
        ("/data", {"MINIO_SCHEME": "https", "REPLACED_IMAGE": "bitnami"}, "public.crt"),
        ("status", {}, "unexpected argument 'status'"),
        ("/data /data", {}, "more than once"),
        ("/data --data-dir /other", {}, "both name the data directory"),
        ("/data --address :http", {}, "--address :http"),
        ("/data", {"MINIO_ROOT_USER": "admin"}, "set both or neither"),
        ("/data", STRONG | {"MINIO_ROOT_PASSWORD": "short"}, "MINIO_ROOT_PASSWORD: must be 8"),
        ("/data", {"MINIO_ROOT_USER_FILE": "/missing/user"}, "MINIO_ROOT_USER_FILE: /missing/user does not exist"),
    ],
)
def test_mistake_is_rejected_with_its_cause(line, environ, cause):
    with pytest.raises(SettingsError) as caught:
        start(line, **environ)
    assert cause in " ".join(caught.value.mistakes)


@pytest.mark.parametrize(
    ("name", "cause"), [(".minio.sys", "docs/reference/migrating.md"), ("zapfs.json", "docs/reference/disks.md")]
)
def test_disk_with_other_data_is_rejected_untouched(tmp_path, name, cause):
    (tmp_path / "d2" / name).mkdir(parents=True)
    with pytest.raises(SettingsError) as caught:
        start(f"{tmp_path}/d{{1...4}}")
    assert cause in caught.value.mistakes[0]
    assert sorted(path.name for path in tmp_path.rglob("*")) == sorted(["d2", name])


@pytest.mark.parametrize("text", ["/mnt/x # disk", '"/mnt/x" # the "disk"', "${HOME}/x", "\u201c/mnt/x\u201d"])
def test_shell_syntax_does_not_become_a_directory_outside_the_volume(tmp_path, text):
    (tmp_path / "env").write_text(f"MINIO_VOLUMES={text}\n")
    for environ in ({"MINIO_CONFIG_ENV_FILE": str(tmp_path / "env")}, {"MINIO_VOLUMES": text}):
        with pytest.raises(SettingsError, match="would become the name of a directory"):
            start("", **environ)


def test_variables_that_were_copied_from_a_container_of_minio_start(tmp_path):
    files = {"ROOT_USER": "access_key", "ROOT_PASSWORD": "secret_key", "KMS_SECRET_KEY": "kms_master_key"}
    environ = {f"MINIO_{name}_FILE": file for name, file in files.items()}
    environ |= {"MINIO_ACCESS_KEY": "admin", "MINIO_SECRET_KEY": "password"}
    settings, notices = start(str(tmp_path), **environ)
    assert (settings.root_access_key, "MINIO_KMS_SECRET_KEY_FILE is ignored" in notices) == ("admin", True)
    with pytest.raises(SettingsError, match="kms_master_key does not exist"):
        start(str(tmp_path), **environ, MINIO_KMS_AUTO_ENCRYPTION="on")


def test_names_with_underscores_and_domains_with_ports_start(tmp_path):
    environ = {"MINIO_DOMAIN": "app_s3,localhost:9000,http://s3.example", "MINIO_REGION": "a_b"}
    settings, _ = start(str(tmp_path), **environ)
    assert (settings.s3_domain, settings.region) == (("app_s3", "localhost"), "a_b")


def test_console_url_below_the_consoles_own_path_starts(tmp_path):
    settings, notices = start(str(tmp_path), MINIO_BROWSER_REDIRECT_URL="https://app.example/console/subpath/")
    assert (settings.public_console_url, "must keep that path" in notices) == ("https://app.example", True)
