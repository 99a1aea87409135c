"""The wire messages: what is committed is what protoc makes, and reports come through it whole."""

import os
import shutil
from dataclasses import replace

import pytest

from app.core.placement.cluster_map import DeviceReport, HealingProgress, NodeHealth, NodeReport, RedundancyCounts
from app.core.placement.database_report import BackupReport, DatabaseMember, DatabaseReport
from app.core.placement.savings import Savings
from app.core.space.report import SpaceSummary
from app.proto import control_pb2 as pb
from app.proto.control import METHODS, HealthMessages, health_values
from tests.support.generated_proto import generate
from tests.support.server import ROOT


@pytest.mark.system
def test_the_generated_code_is_that_of_the_description(tmp_path):
    description = tmp_path / "app/proto/control.proto"
    description.parent.mkdir(parents=True)
    shutil.copy(ROOT / "app/proto/control.proto", description)
    generate(tmp_path)
    for name in ("control_pb2.py", "control_pb2.pyi"):
        assert (ROOT / "app/proto" / name).read_bytes() == (description.parent / name).read_bytes()


def test_the_methods_are_those_of_the_description():
    described = pb.DESCRIPTOR.services_by_name["Control"].methods
    assert {one.name: (one.input_type.name, one.output_type.name, one.server_streaming) for one in described} == {
        name: (one.request.DESCRIPTOR.name, one.reply.DESCRIPTOR.name, one.streams) for name, one in METHODS.items()
    }


def test_every_request_and_reply_has_a_header():
    for method in METHODS.values():
        for message in (method.request, method.reply):
            assert message.DESCRIPTOR.fields_by_name["header"].message_type.name == "Header"


@pytest.mark.parametrize("up", [True, False])
def test_a_report_comes_through_the_wire_with_every_field(up):
    report = NodeReport(
        "file-1", "file", 2**41, 7, "10.0.0.1:8081",
        (DeviceReport(3, "failing", 2**50, 2**49, 12, 4, "40 %"), DeviceReport(255, "up", 1, 0, 0, start_id=2**63)),
        {"1": RedundancyCounts(1, 2, 3, 4, 5, 6, 7, 0, 1), "2": RedundancyCounts()},
        (HealingProgress("repair", 1, 2, 3, 4),),
        "https://10.0.0.1:8082", "https://10.0.0.1:8085", "-----BEGIN CERTIFICATE-----", True,
        "no database", "db:3306/z", 2,
    )  # fmt: skip
    members = DatabaseMember("a:1", "synced", "a", True, True, 0, "fine"), DatabaseMember("b:1", "unreachable")
    backup = BackupReport("/backups", 60, 0, "full", "a") if up else BackupReport()
    report = replace(report, database_report=DatabaseReport("Galera", members, backup), savings=Savings(9, 2, 3, up, 4))
    report = replace(report, space=SpaceSummary(1, 2, 3, 4, 5, up, 6))
    healths = [
        NodeHealth("file-1", up, 5, report),
        NodeHealth("gateway-1", up, 6),
        NodeHealth("old", up, 6, NodeReport("old", "metadata", 1)),
    ]
    messages = HealthMessages(lambda: os.urandom(8))
    for now in (healths, healths, healths[1:], [replace(healths[1], seen_ms=7), healths[0]]):
        sent = messages.reply(now, pb.HealthRevision()).SerializeToString()
        assert health_values(pb.HeartbeatReply.FromString(sent)) == {one.node_id: one for one in now}
