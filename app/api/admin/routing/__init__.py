"""Lets every manager and gateway serve every admin request. Design: docs/internals/admin-routing.md"""
