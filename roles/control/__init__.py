"""Builds access to the control state: credentials, keys, rate limits and the managers."""
