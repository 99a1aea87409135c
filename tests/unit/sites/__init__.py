"""Tests of the second site."""
