"""Tiering: moves object data to other S3 servers, restores it, and checks both sides."""
