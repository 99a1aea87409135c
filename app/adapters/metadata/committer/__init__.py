"""The committer: one process that runs the frequent writes of all workers in shared transactions.

Manual: docs/internals/committer.md.
"""
