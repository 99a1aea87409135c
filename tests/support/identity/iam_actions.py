"""The IAM actions over a control state in memory."""

import os

import pytest

from app.adapters.kms.local import Sealer
from app.api.iam.app import iam_service
from app.api.iam.request import IamUseCases
from app.core.cluster import apply
from app.core.errors import CommandRefused, S3Error
from app.services.context import ClockAndIds, CommandSubmitter, CredentialGenerator
from app.services.iam.iam import Accounts, Iam
from tests.support.identity.identities import Identities


class IamService(Identities):
    """Extends `Identities` with the IAM actions."""

    def __init__(self):
        super().__init__()
        made = CredentialGenerator(
            lambda: f"AKIA{os.urandom(8).hex().upper()}", lambda: os.urandom(20).hex(), os.urandom
        )
        desk = CommandSubmitter(self, ClockAndIds(lambda: self.now_ms, lambda: os.urandom(16)), made)
        sealer = Sealer(b"k" * 32, os.urandom)
        self.actions = iam_service(IamUseCases(Iam(desk), Accounts(desk, sealer.seal), {"AKIAMIA": 5_000}.get)).actions

    def submit(self, command):
        self.now, outcome = apply(self.now, command)
        return outcome

    def ask(self, action, by="AKIATEAM", **form):
        return self.asked(action, self.call(by), **form)

    def asked(self, action, call, **form):
        given = {name.replace("__", "."): value for name, value in form.items()}
        return self.actions[action](call, {"Action": action, **given})

    def denied(self, action, by, **form):
        return self.denied_call(action, self.call(by), **form)

    def denied_call(self, action, call, **form):
        with pytest.raises(S3Error) as caught:
            self.asked(action, call, **form)
        return caught.value.code == "AccessDenied"

    def refused(self, action, by="AKIATEAM", **form):
        with pytest.raises(CommandRefused) as caught:
            self.ask(action, by, **form)
        return caught.value.code
