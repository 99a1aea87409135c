"""Real writeback errors under the database of a server. Needs root."""

import pytest

from tests.chaos.accidents.sandbox import run_in_sandbox
from tests.chaos.writeback import CASES, survive


@pytest.mark.timeout(600)
@pytest.mark.parametrize("case", CASES)
def test_writeback_error_is_reported_and_loses_no_acknowledged_write(tmp_path, case):
    run_in_sandbox(survive, tmp_path, case)
