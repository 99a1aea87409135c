"""Starts the periodic check of LDAP users, and builds the test of sign-ins."""

from functools import partial
from typing import TYPE_CHECKING

from app.api.admin.external import sign_in_test_endpoint
from app.core.cluster import Account, User, entity_arn
from app.core.cluster.people import ExternalIdentity
from app.operations.clock import CLOCK_AND_IDS, trusted_now_ms
from app.operations.node.credentials import command_submitter
from app.ports.cluster import Cluster
from app.ports.metadata import MetadataStore
from app.services.iam.directory_check import DirectoryCheck
from app.services.iam.directory_names import DirectoryNames
from app.services.iam.external_users import ExternalUsers
from app.services.iam.policy_review import bucket_policies
from roles.admin.auditing import audit_log
from roles.control.identity_providers import build_directory, build_issuers, directory_roles
from roles.node.components import Component, unless_read_only
from roles.node.process import WorkerProcess

if TYPE_CHECKING:
    from app.services.iam.sign_in_trial import SignInTest


def start(running: WorkerProcess, cluster: Cluster, store: MetadataStore) -> Component:
    """For the agent of a server or gateway. Every gateway checks, so that a removal depends on no single node."""
    settings = running.config.settings
    directory, audit = build_directory(settings), audit_log(running, cluster)
    names = DirectoryNames(cluster.state, partial(bucket_policies, store))
    roles = directory_roles(settings)

    def report(account: Account, user: User, identity: ExternalIdentity) -> None:
        old, new = (set(each.claims.get("groups", ())) for each in (user.external, identity))
        change = "was removed" if identity.removed else f"joined {sorted(new - old)} and left {sorted(old - new)}"
        running.log.write("info", "LDAP user changed", reason=f"{entity_arn(account.account_id, user)} {change}")
        status = "suspended" if identity.removed else "active"
        parameters = {"status": status, "joined": sorted(new - old), "left": sorted(old - new)}
        audit.record_directory_change(entity_arn(account.account_id, user), parameters)

    def build_test() -> "SignInTest":
        from app.services.iam.sign_in_trial import SignInTest  # most servers do not need it

        issuers = partial(build_issuers, settings)
        return SignInTest(cluster, directory, roles, issuers, settings.oidc_policy_claim, names)

    users = ExternalUsers(command_submitter(cluster, CLOCK_AND_IDS))
    check = DirectoryCheck(users, directory, trusted_now_ms, report, names, roles)
    running.run_every("LDAP users", settings.ldap_check_interval_s, unless_read_only(cluster, check.run)).run_now()
    return Component("sign-in", [sign_in_test_endpoint(build_test)], conditions=lambda: check.conditions)
