"""Every endpoint of the admin API, whichever role serves it."""

import importlib
import inspect
import pkgutil
import re
from unittest.mock import MagicMock

from app.api import admin

MODULES = [importlib.import_module(one.name) for one in pkgutil.iter_modules(admin.__path__, admin.__name__ + ".")]


def endpoints() -> list:
    """Those of all modules. Nothing is called, so they need no real dependencies."""
    makers = [
        function
        for module in MODULES
        for name, function in vars(module).items()
        if re.fullmatch("[a-z].*_endpoints", name)
        and not module.__name__.endswith(".endpoints")
        and inspect.isfunction(function)
        and function.__module__ == module.__name__
    ]
    return [one for make in makers for one in make(*(MagicMock() for _ in inspect.signature(make).parameters))]
