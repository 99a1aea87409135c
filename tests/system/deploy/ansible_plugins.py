"""The action plugins of the playbooks, as modules."""

import importlib.util

import yaml

from tests.support.server import ROOT

PLAYBOOKS = ROOT / "ansible"


def plugin(name):
    """Plugins are stored where ansible looks for them, which is no package."""
    spec = importlib.util.spec_from_file_location(name, PLAYBOOKS / "action_plugins" / f"{name}.py")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


inventories = plugin("zapfs_inventory")
secrets = plugin("zapfs_secrets")
KNOWN = frozenset(yaml.safe_load((PLAYBOOKS / "roles/zapfs/defaults/main.yml").read_text()))
