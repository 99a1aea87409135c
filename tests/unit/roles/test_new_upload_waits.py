"""The wait of a new connection reaches the metrics of the agent, and the admission of its upload."""

from contextlib import ExitStack, closing
from unittest.mock import Mock

import gevent

from app.api.wsgi import InputBody
from app.config.settings import resolve_settings
from app.operations.node.data_dir import DataDir
from app.runtime.buffers import BufferPool
from app.runtime.http1.new_uploads import NewUploads
from roles.control import admission
from tests.support import in_process_s3
from tests.support.in_process_server import OWNER
from tests.support.job_server import JobServer
from tests.support.waiting import until


def test_new_uploads_count_as_waiting_for_the_processors(tmp_path, monkeypatch):
    new = NewUploads()
    monkeypatch.setattr(admission, "NEW_UPLOADS", new)
    monkeypatch.setattr(admission, "_export", Mock())
    settings = resolve_settings({"dev": "true", "data_dir": str(tmp_path)}, {}, None)
    DataDir(tmp_path).load.parent.mkdir()
    with ExitStack() as stack:
        running = Mock(config=Mock(settings=settings), at_end=stack.callback, readings=[])
        admission.build_admission(running, BufferPool(32 << 20), bool)
        admission.report_overload(running)

        def waiting():
            _, series = running.readings[0]()["zapfs_requests_waiting"]
            return series[("kind", "upload"), ("resource", "processors")]

        uploads = [gevent.spawn(new.wait, "sender", bool) for _ in range(3)]
        until(lambda: new.waiting == 3)
        assert waiting() == 3
        gevent.joinall(uploads, raise_error=True)
        assert waiting() == 0


def test_upload_is_admitted_with_the_time_that_its_connection_has_waited(tmp_path, monkeypatch):
    def waited(*given):
        body = InputBody(*given)
        body.waited_s = 7.0
        return body

    monkeypatch.setattr(in_process_s3, "InputBody", waited)
    server = JobServer(tmp_path)
    with closing(server.zapfs):
        put = Mock(wraps=server.zapfs.objects.put)
        monkeypatch.setattr(server.zapfs.objects, "put", put)
        reply = in_process_s3.InProcessS3(server).send(OWNER.access_key_id, "PUT", "/bucket/key", body=b"data")
    assert (reply.status, put.call_args.args[0].waited_s) == (200, 7.0)
