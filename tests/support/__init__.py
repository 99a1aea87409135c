"""Fixtures, servers and clients that several test modules share. Test modules do not import each other."""
