"""Measures work in a unit that does not depend on the speed or load of the machine."""

import gc
import sys
from collections.abc import Callable
from typing import Any


def lines_executed(action: Callable[[], object]) -> int:
    """The number of Python lines that the action executes. Work inside C functions is not counted."""
    count = 0

    def trace(_frame: Any, event: str, _argument: Any) -> Any:
        nonlocal count
        count += event == "line"
        return trace

    previous, collecting = sys.gettrace(), gc.isenabled()
    gc.disable()  # a collection runs callbacks and finalizers, whose lines would be counted
    sys.settrace(trace)
    try:
        action()
    finally:
        sys.settrace(previous)
        if collecting:
            gc.enable()
    return count
