"""`zapfs`, but its workers send every write that they can to the committer, however fast the disk is.

The workers inherit this by being forked. Those after a failover are new interpreters, and decide as usual.
"""

import runpy

from app.adapters.metadata.committer.client import Payoff

if __name__ == "__main__":
    Payoff.is_positive = lambda _: True  # type: ignore[method-assign, assignment]
    runpy.run_module("app.cli", run_name="__main__")
