"""The web console, without a browser."""
