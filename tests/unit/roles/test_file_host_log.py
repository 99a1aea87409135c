"""A file host logs the requests that it refuses, but not each repetition."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from app.api.internal.blobs import BlobRequestRecord
from roles import file

NO_DEVICE = BlobRequestRecord("GET names", "/", 503, 0, 57, 0.001, "Unavailable: this host has no device 1")
UNSIGNED = NO_DEVICE._replace(status=403, line="the request is not signed")


@pytest.mark.parametrize(("is_debug", "repetitions"), [(False, 1), (True, 100)])
def test_repeated_refusal_is_logged_once_and_always_counted(monkeypatch, is_debug, repetitions):
    monkeypatch.setattr(file, "metrics", Mock())
    log = Mock(wants=lambda _: is_debug)
    observe = file._observer(SimpleNamespace(log=log))
    for record in [NO_DEVICE] * 100 + [UNSIGNED]:
        observe(record)
    assert [call.kwargs["reason"] for call in log.write.call_args_list] == [NO_DEVICE.line] * repetitions + [
        UNSIGNED.line
    ]
    assert file.metrics.count_request.call_count == 101
