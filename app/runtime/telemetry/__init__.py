"""Telemetry: log, metrics, request traces and audit log."""
