"""Client programs, libraries and applications."""
