"""MinIO's arguments and variables become settings, or errors that name the cause."""

import pytest

from app.cli.command import build_parser
from app.cli.serve.minio_form import translate
from app.config.settings import DEV_ACCESS_KEY, DEV_SECRET_KEY, Settings, SettingsError, resolve_settings
from app.config.values import Bind

STRONG = {"MINIO_ROOT_USER": "ops@example.com", "MINIO_ROOT_PASSWORD": "corréct horse battery/staple"}


def start(line, **environ):
    """The settings that a child process would receive, and the notices."""
    form = translate(build_parser("server").parse_args(["server", *line.split()]), environ)
    return Settings.from_plain(resolve_settings({}, environ, None, form.settings).plain()), "\n".join(form.notices)


def test_without_minios_arguments_its_variables_have_no_effect():
    settings, notices = start("", **STRONG)
    assert (settings.minio_compatibility, settings.root_keys, settings.s3_bind.port, notices) == (False, None, 8082, "")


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
    form = translate(build_parser("server").parse_args(["server", str(tmp_path)]), {})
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


def test_unsupported_variables_are_named_without_their_values():
    settings, notices = start("/data --quiet", MINIO_KMS_SECRET_KEY="key:c2VjcmV0", MINIO_SITE_REGION="eu-west-3")
    assert "ignored: MINIO_KMS_SECRET_KEY, --quiet." in notices
    assert "c2VjcmV0" not in notices
    assert settings.region == "eu-west-3"


@pytest.mark.parametrize(
    ("line", "environ", "cause"),
    [
        ("http://minio{1...4}/data", {}, "docs/cluster.md"),
        ("/data{1..4}", {}, "write a range as in"),
        ("/data{4...1}", {}, "must ascend"),
        ("/d{1...999}/{1...999}", {}, "at most 1020 disks"),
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


@pytest.mark.parametrize(("name", "cause"), [(".minio.sys", "docs/migrating.md"), ("zapfs.json", "docs/disks.md")])
def test_disk_with_other_data_is_rejected_untouched(tmp_path, name, cause):
    (tmp_path / "d2" / name).mkdir(parents=True)
    with pytest.raises(SettingsError) as caught:
        start(f"{tmp_path}/d{{1...4}}")
    assert cause in caught.value.mistakes[0]
    assert sorted(path.name for path in tmp_path.rglob("*")) == sorted(["d2", name])
