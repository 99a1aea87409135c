"""What every process needs: its settings, data directory, addresses, TLS and shutdown."""
