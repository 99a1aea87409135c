"""The principals and permissions of the work that bucket rules cause later.

Manual: docs/reference/users.md
"""
