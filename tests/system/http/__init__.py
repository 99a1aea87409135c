"""The HTTP worker, TLS and reverse proxies."""
