"""`zapfs backup promote` beside a running original, and after its loss."""

from tests.support.admin_api import ask
from tests.support.backup.backups import server_at, zapfs, zapfs_json
from tests.support.server import DEVELOPMENT
from tests.support.waiting import wait_until


def test_copy_is_promoted_only_after_its_original_has_stopped_and_warns_without_a_schedule(tmp_path):
    """The copy has no credentials for the bucket in its settings."""
    file = tmp_path / "recovery.toml"
    with server_at(tmp_path, "vault") as vault:
        vault.client().create_bucket(Bucket="backups")
        variables = {
            "ZAPFS_SERVER_BACKUP_TO": f"{vault.endpoint}/backups",
            "ZAPFS_BACKUP_ACCESS_KEY": DEVELOPMENT.access_key,
            "ZAPFS_BACKUP_SECRET_KEY": DEVELOPMENT.secret_key,
        }
        copy = server_at(tmp_path, "copy")
        with (original := server_at(tmp_path, "original", environment=variables)):
            wait_until(lambda: ask(original, "GET", "/v1/server-backups")[1]["last_ms"], 60)
            zapfs(original, "backup", "recovery-file", file)
            restored = zapfs(copy, "backup", "restore", "--recovery-file", file)
            assert "do not promote the copy" in restored.stdout
            assert "backup settings differ from those of the original: server_backup_to." in restored.stderr
            with copy:
                status, body = ask(copy, "POST", "/v1/server-backups/promote")[:2]
                assert (status, "OriginalMayBeRunning" in str(body)) == (409, True)
                preview = zapfs_json(copy, "backup", "promote", "--dry-run", code=1)
                assert preview["original"] in ("recent", "running")
                assert "add --force" in preview["refusal"]
                original.stop()
                assert "no backups are scheduled" in zapfs(copy, "backup", "promote").stderr
                assert "backup_not_scheduled" in copy.admin("status", "--json")
                assert zapfs_json(copy, "backup", "status")["protected"] == "nothing"
