"""`ReadThroughStore` forwards unknown methods, so a new method of the port must be classified here."""

import inspect

from app.ports.metadata import MetadataStore
from app.services.bucket_migration.read_through import ReadThroughStore
from app.services.s3.uncopied import UncopiedVersions

PASSED_THROUGH = {
    "bucket rows and configurations are local": """bucket_create bucket_delete buckets_count buckets_scan configs_scan
        config_get config_put config_delete""",
    "never decides what is read from the source": "bucket_get_cached",
    "usage counts local data": "bucket_usage owner_usage bucket_recount",
    "a search reports that it covers only local objects": "scans",
    "multipart uploads are local": """upload_create upload_get part_commit upload_abort uploads_walk upload_mark
        upload_expire""",
    "changes or inspects a version that is already local": """replication_amend tier_change content_return
        content_is_held tier_task_end tier_repair""",
    "adds a replicated delete marker, whatever the source has": "place_marker",
    "chunks and blobs are local": """chunks_live intent_open intent_abort pin publish chunk_replace chunk_move
        outbox_step intents_expire_step blobs_due blobs_withdraw_step blobs_classify blobs_removed blobs_queue_orphans
        quarantine_put quarantine_remove quarantine_extend quarantine_expired quarantine_totals
        inline_replace blobs_queued deletions_hold deletions_release_step deletions_defer deletions_waiting
        deletions_finish contents_released""",
    "only background jobs call it, on the store itself": """delete_many references_scrub_step gc_counts count_step
        chunk_totals totals_count_step totals_reset chunks_sample chunk_references
        shrink_step versions_walk chunks_walk buckets_configured has_tasks prefixes_in_use change_stamp
        objects_count_step blobs_measure buckets_objects outbox_sample quarantine_oldest_ms database_server_bytes""",
    "a follower copies only local objects": "sites",
    "does not concern objects": """tasks_put tasks_add tasks_due tasks_get tasks_scan tasks_done tasks_finish
        task_amend tasks_count note_get note_put notes_scan lease_take is_disk_full close tasks_update by_shard
        bucket_place notes_get begin_reads""",
}
"""Why the source is not consulted -> the methods."""


def methods(kind):
    return {name: method for name, method in vars(kind).items() if callable(method) and not name.startswith("_")}


def test_every_method_of_the_port_is_intercepted_or_explicitly_passed_through():
    passed = [name for names in PASSED_THROUGH.values() for name in names.split()]
    assert sorted([*methods(ReadThroughStore), *passed]) == sorted(
        [*methods(MetadataStore), *methods(UncopiedVersions)]
    )


def test_intercepted_methods_take_the_parameters_of_the_port():
    def parameters(method):
        return [(each.name, each.kind, each.default) for each in inspect.signature(method).parameters.values()]

    own = {name: parameters(method) for name, method in methods(ReadThroughStore).items()}
    assert own == {
        name: parameters(getattr(MetadataStore, name, None) or getattr(UncopiedVersions, name)) for name in own
    }
