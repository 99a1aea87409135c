"""The Snapshots tab of a bucket. Manual: docs/snapshots.md"""
