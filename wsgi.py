"""The application that gunicorn loads in every worker, by the role of the process.

It is imported after the fork and after gevent's patch, so it may open files, databases and threads.
"""

from importlib import import_module

from app.runtime.file_closing import close_files_natively
from app.runtime.telemetry import log
from roles.node import inherited_config
from roles.node.inherited_config import change_working_directory

log.lock_logging_natively()
close_files_natively()
_config = change_working_directory(inherited_config.read())
application = import_module(inherited_config.BUILDERS[_config.role]).build(_config)
