"""The stages of a bulk transfer run concurrently, keep the order of batches, and stop between steps."""

from functools import partial

import gevent
import pytest

from app.services.healing.bulk import pipeline


@pytest.mark.parametrize("batches", [0, 1, 2, 7])
def test_stages_overlap_and_each_step_finishes_one_batch(batches):
    running, overlaps, finished = set(), [0], []

    def stage(name, batch):
        running.add(name)
        overlaps.append(len(running))
        gevent.sleep(0)
        running.remove(name)
        return batch + name

    steps = pipeline(map(str, range(batches)), partial(stage, "a"), partial(stage, "b"), finished.append)
    assert [(len(finished), len(running)) for _ in steps] == [(number + 1, 0) for number in range(batches)]
    assert finished == [f"{number}ab" for number in range(batches)]
    assert max(overlaps) == min(batches, 2)


def test_an_error_is_raised_after_the_other_stages_have_ended():
    finished = []

    def write(batch):
        gevent.idle()
        finished.append(batch)

    with pytest.raises(ValueError, match="invalid"):
        list(pipeline(iter(["1", "invalid", "3"]), int, write))
    assert finished == [1]
