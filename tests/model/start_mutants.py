"""Faults that the model of a server's starts must notice. Each takes back one rule of docs/internals/standbys.md."""

from app.cli.serve import server
from app.operations.database import absent_disks, database_run, disk_quorum, histories, standbys
from app.operations.node import server_places


def half_is_silent(patch):
    patch.setattr(disk_quorum, "doubted_places", lambda *_: set())


def directories_are_counted(patch):
    patch.setattr(disk_quorum, "disks_of", lambda record, places: set(places))


def any_return_ends_the_doubt(patch):
    patch.setattr(absent_disks, "has_newer_changes", lambda *_: False)


def witnesses_come_first(patch):
    publish = server.publish_start
    patch.setattr(
        server, "publish_start", lambda settings: (database_run.write_witnesses(settings.data_dir), publish(settings))
    )


def journal_is_replaced_first(patch):
    for module in (standbys, server_places):
        patch.setattr(module, "bridging_journal", lambda *_: None)


def accept_keeps_the_state_of_the_data_directory(patch):
    patch.setattr(
        histories, "newest_state", lambda survey, copies, root, source: next(one for one in copies if one.path == root)
    )


def first_directory_gets_the_id(patch):
    patch.setattr(server_places, "_claim_to_id", lambda *_: (False, 0))
