"""Standbys of a server's SQLite database and state files: log shipping, page checksums and verification."""
