"""The systemd units and the playbooks know every secret setting."""

import re

import pytest
import yaml

from app.config.declaration import DATABASE_MEMBER
from app.config.settings import FILE_HOST, GATEWAY, MANAGER, OLD_NAMES, SERVER, SETTINGS
from tests.support.server import ROOT

SECRETS = {name for name, setting in SETTINGS.items() if setting.metadata["secret"]}


@pytest.mark.parametrize("role", [SERVER, MANAGER, GATEWAY, FILE_HOST, DATABASE_MEMBER])
def test_a_unit_names_a_credential_for_each_secret_of_its_role(role: str) -> None:
    unit = (ROOT / f"deploy/systemd/zapfs-{role.split()[0]}.service").read_text()
    named = set(re.findall(r"LoadCredential=(\w+):/etc/zapfs/credentials/\1$", unit, re.MULTILINE))
    assert named - {"root_access_key"} == {name for name in SECRETS if role in SETTINGS[name].metadata["roles"]}


def test_the_playbooks_protect_a_settings_file_with_any_secret() -> None:
    variables = yaml.safe_load((ROOT / "ansible/roles/service/vars/main.yml").read_text())
    old = {name for name, new in OLD_NAMES.items() if new in SECRETS}
    assert set(variables["service_secret_settings"]) == SECRETS | old
