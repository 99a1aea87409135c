"""Reads the settings as a role of this image would, and prints every mistake. Exits with 2 if there is one.

It is the chart's check before an upgrade, and also runs in the images of release 0.4.0.
"""

import os
import sys

from zapfs import ROOT


def main() -> int:
    """Returns the exit code."""
    sys.path.insert(0, str(ROOT))
    from app.config.settings import SettingsError, resolve_settings

    try:
        resolve_settings({}, os.environ)
    except SettingsError as error:
        sys.stderr.writelines(f"zapfs: {mistake}\n" for mistake in error.mistakes)
        return 2
    sys.stdout.write("the settings are valid\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
