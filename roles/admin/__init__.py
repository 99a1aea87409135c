"""Builds the admin API, the web console, the audit log and the metrics of a node."""
