"""The admin API, health checks, monitoring and the audit log."""
