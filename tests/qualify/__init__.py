"""The qualification of a commit for a release: the gate, the system suite and all longer suites."""
