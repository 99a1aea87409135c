"""Runs jobs of the GitHub workflow on this machine."""
