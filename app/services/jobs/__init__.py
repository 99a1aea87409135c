"""Durable jobs on many objects: delete, copy, move, tag, restore and clone. See docs/internals/jobs.md."""
