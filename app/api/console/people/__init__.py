"""Console pages for accounts, users, groups, roles and policies."""
