"""The qualification of a commit by all suites that CI does not run."""
