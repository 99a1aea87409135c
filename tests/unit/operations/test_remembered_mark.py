"""The file with a gateway's database positions, which several threads write."""

from concurrent.futures import ThreadPoolExecutor

from app.config.settings import Settings
from app.core.cluster.database import DatabaseMark
from app.operations.database.gateway_database import RememberedMark
from app.runtime.durable_files import write_shared


def test_concurrent_checks_of_shards_lose_no_position(tmp_path):
    (tmp_path / "cluster").mkdir()
    remembered = RememberedMark(Settings(data_dir=tmp_path))
    marks = [DatabaseMark("own", 0, (0,) * partition + (7,)) for partition in range(1, 33)]
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(remembered.write, marks))
    assert remembered.read().partitions[1:] == (7,) * 32


def test_threads_of_one_process_may_replace_a_shared_file(tmp_path):
    contents = [bytes([number]) * 100 for number in range(32)]
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda data: write_shared(tmp_path / "file", data), contents))
    assert [path.read_bytes() in contents for path in tmp_path.iterdir()] == [True]
