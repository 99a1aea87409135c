"""Runs the chapters of the guide."""
