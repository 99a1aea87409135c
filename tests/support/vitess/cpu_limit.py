"""Limits processes to a share of one core, with a control group of version 1 or 2. Needs root."""

import tempfile
from pathlib import Path

_ROOT = Path("/sys/fs/cgroup")
_PERIOD_US = 20_000  # shorter than the default, so that a throttled server is slow instead of pausing


class CpuLimit:
    def __init__(self, share: float) -> None:
        quota_us = round(share * _PERIOD_US)
        if (_ROOT / "cgroup.controllers").exists():
            self._group = Path(tempfile.mkdtemp(prefix="zapfs-vitess-", dir=_ROOT))
            (self._group / "cpu.max").write_text(f"{quota_us} {_PERIOD_US}")
        else:
            self._group = Path(tempfile.mkdtemp(prefix="zapfs-vitess-", dir=_ROOT / "cpu"))
            (self._group / "cpu.cfs_period_us").write_text(str(_PERIOD_US))
            (self._group / "cpu.cfs_quota_us").write_text(str(quota_us))

    def add(self, pid: int) -> None:
        (self._group / "cgroup.procs").write_text(str(pid))

    def remove(self) -> None:
        """Its processes must have exited."""
        self._group.rmdir()
