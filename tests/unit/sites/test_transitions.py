"""The commands that change the role of a site or import the primary's identities, and their stored form."""

from dataclasses import replace

import pytest

from app.adapters.cluster.backups import BackupFormat
from app.adapters.cluster.state_file import StateCodec, decode_command, encode_command, verify_checksum
from app.core.cluster import AccessKey, AddKey, Holder, Limits, PutRoot, RemoveKey, Scope, SetLimits
from app.core.cluster.commands import EndFollowedImport, SetSite
from app.core.cluster.site import FOLLOWER, FORMER, HANDOVER, NO_SITE, PRIMARY, READ_ONLY, Site, SiteAddress
from app.core.cluster.state import DISABLED, ENABLED, FORMATS, PENDING_DESTRUCTION, SSE_S3_KEY
from app.core.errors import CommandRefused
from app.sites.identities import KEY_KEPT_MS

EVERY_FIELD = Site(
    role=FOLLOWER,
    revision=1,
    term="term",
    since_ms=2,
    sealed_key=b"\0\xff",
    peer=SiteAddress("https://first.invalid", "PEM"),
    own_keys=("A", "B"),
    queue="queue",
    stamp="stamp",
    complete_ms=3,
    era=4,
    peer_role=FORMER,
    peer_revision=5,
    copier="node",
    identities="digest",
    bytes_per_s=6,
    address=SiteAddress("https://second.invalid", "other PEM"),
    switch_until_ms=7,
)


def refusal(server, kind: type, *fields: object) -> str:
    with pytest.raises(CommandRefused) as refused:
        server.submit(kind, *fields)
    return refused.value.code


def materials(server, key_id: str) -> list[bytes]:
    versions = server.state().kms_keys[key_id].versions
    return [server.sealer.open_material(key_id, number, sealed) for number, sealed in enumerate(versions)]


def test_a_change_of_a_site_that_has_changed_meanwhile_is_refused(unpaired):
    server = unpaired.primary
    server.submit(SetSite, NO_SITE, Site(PRIMARY))
    seen = server.site
    server.submit(SetSite, seen, seen)
    assert server.site.revision == seen.revision + 1
    assert refusal(server, SetSite, seen, NO_SITE) == "ConcurrentModification"


@pytest.mark.parametrize("role", [FOLLOWER, HANDOVER, FORMER])
def test_a_read_only_site_refuses_changes_even_of_its_root_keys(unpaired, role):
    server = unpaired.primary
    server.submit(AddKey, Holder("root"), server.new_key("OWN"))
    server.submit(SetSite, NO_SITE, Site(role))
    assert refusal(server, AddKey, Holder("root"), server.new_key("NEW")) == READ_ONLY
    assert refusal(server, SetLimits, Scope("all"), Limits(objects=1)) == READ_ONLY
    with pytest.raises(CommandRefused, match="read-only"):
        server.kms.rotate(SSE_S3_KEY)
    assert refusal(server, RemoveKey, Holder("root"), "OWN") == READ_ONLY


def test_root_keys_from_a_start_of_the_follower_are_its_own_and_the_others_return(pair):
    follower = pair.follower
    follower.submit(PutRoot, replace(follower.state().operator, keys=(follower.new_key("CONFIGURED"),)))
    assert follower.site.own_keys == ("CONFIGURED",)
    pair.round()
    assert follower.state().by_access_key.keys() == {"CONFIGURED", "ROOT-first"}


def test_an_import_of_a_replaced_copier_is_refused(pair):
    assert refusal(pair.follower, EndFollowedImport, "0" * 32, 0, "old stamp", "digest", 0) == "ConcurrentModification"


def test_the_first_import_replaces_the_kms_keys_of_the_new_installation(pair):
    assert pair.follower.state().kms_keys.keys() == pair.primary.state().kms_keys.keys()
    assert materials(pair.follower, SSE_S3_KEY) == materials(pair.primary, SSE_S3_KEY)


def test_a_later_import_adds_material_but_replaces_none(pair):
    primary = pair.primary
    (original,) = materials(primary, SSE_S3_KEY)
    forged = tuple(primary.sealer.seal_material(SSE_S3_KEY, number, bytes(32)) for number in range(2))
    keys = {**primary.state().kms_keys, SSE_S3_KEY: replace(primary.state().kms_keys[SSE_S3_KEY], versions=forged)}
    primary.control._state = replace(primary.state(), kms_keys=keys)
    pair.round()
    assert materials(pair.follower, SSE_S3_KEY) == [original, bytes(32)]


def test_a_key_that_awaits_deletion_is_only_disabled_at_the_follower(pair):
    pair.primary.kms.create("named")
    pair.primary.kms.schedule_deletion("named", 7)
    pair.round()
    assert pair.follower.kms.find("named").state == DISABLED
    pair.primary.kms.set_enabled("named", True)
    pair.round()
    assert pair.follower.kms.find("named").state == ENABLED


def test_further_imports_do_not_postpone_the_destruction_of_a_vanished_key(pair):
    before = pair.primary.state()
    pair.primary.kms.create("named")
    pair.round()
    pair.primary.control._state = before
    pair.round()
    due_ms = pair.clock.now_ms + KEY_KEPT_MS
    pair.primary.kms.create("another")
    pair.round()
    key = pair.follower.kms.find("named")
    assert (key.state, key.deletion_ms) == (PENDING_DESTRUCTION, due_ms)


def test_the_control_state_with_a_role_is_written_in_form_6(unpaired):
    state = replace(unpaired.primary.state(), site=EVERY_FIELD)
    document = StateCodec().encode(state)
    assert verify_checksum(document)[0] == b"6"
    assert StateCodec().decode(document) == state


@pytest.mark.parametrize(("formats", "form"), [(0, b"4"), (FORMATS, b"5")])
def test_the_control_state_without_a_role_keeps_its_earlier_form(unpaired, formats, form):
    for site in (NO_SITE, Site(own_keys=("A",))):
        state = replace(unpaired.primary.state(), formats=formats, site=site)
        document = StateCodec().encode(state)
        assert verify_checksum(document)[0] == form
        assert (b'"site"' in document) == (site != NO_SITE)
        assert StateCodec().decode(document) == state


def test_the_commands_of_a_site_survive_their_encoding():
    commands = (
        SetSite("c", NO_SITE, EVERY_FIELD, (AccessKey("A", b"s"),)),
        EndFollowedImport("c", "r", 1, "s", "d", 2),
    )
    assert tuple(decode_command(encode_command(command)) for command in commands) == commands


def test_a_backup_of_the_control_state_has_no_role(pair):
    backups = BackupFormat(pair.primary.sealer)
    assert backups.decode(backups.encode(pair.primary.state(), 0)).site == NO_SITE
