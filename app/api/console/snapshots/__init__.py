"""The Snapshots tab of a bucket. Manual: docs/reference/snapshots.md"""
