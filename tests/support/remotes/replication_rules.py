"""Replication configurations, as arguments of boto3."""

from typing import Any


def rules(target: str, **more: Any) -> dict[str, Any]:
    rule = {
        "ID": "all",
        "Priority": 1,
        "Filter": {"Prefix": ""},
        "Status": "Enabled",
        "DeleteMarkerReplication": {"Status": "Enabled"},
        "SourceSelectionCriteria": {"ReplicaModifications": {"Status": "Enabled"}},
        "Destination": {"Bucket": target},
    }
    return {"Role": "arn:aws:iam::111111111111:role/copier", "Rules": [rule | more]}
