"""The churn test of `make qualify`, on one small disk. Needs root."""

from tests.chaos import churn


def test_nearly_full_disk_is_replaced_without_a_rejected_upload_and_its_space_is_explained(tmp_path):
    churn.run(tmp_path, churn.parser().parse_args(["disk", "xfs", "--disk-mib=1024", "--rounds=1"]))
