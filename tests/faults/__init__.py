"""Deliberate faults in the source, each with the test of the gate that must notice it."""
