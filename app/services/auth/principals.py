"""Principals in stored policies: users and roles are stored by unique id, and shown by their present name.

A user or role created later under the same name therefore gets no permission of the first; a renamed one keeps its
permissions. Policies stored by the first release, or while a node of it was in the cluster, contain names, which apply
as names until the policy is put again.
https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_elements_principal.html
"""

from collections.abc import Callable, Mapping
from itertools import chain
from typing import Final

from app.core.cluster import Account, ClusterState, Role, User, entity_arn
from app.core.cluster.state import POLICIES_WITH_IDS
from app.core.errors import S3Error
from app.core.policy.document import ACCOUNT_ARN, ACCOUNT_ID, UNIQUE_ID, malformed_policy, replace_principals
from app.ports.cluster import Cluster

_ERROR_CHARS_MAX: Final = 256


class PrincipalTranslator:
    """One per process that stores or shows policies."""

    def __init__(self, cluster: Cluster, catch_up: Callable[[], object] = lambda: None) -> None:
        """Set up the translator. `catch_up` waits until this process has all previously acknowledged changes."""
        self._cluster = cluster
        self._catch_up = catch_up
        self._state: ClusterState | None = None
        self._arns: Mapping[str, str] = {}  # of that state: unique id -> ARN

    def names_to_ids(self, text: str) -> str:
        """The text of a valid policy with names replaced by unique ids, as it is stored. Names remain while a node of
        the cluster cannot read ids. Raises MalformedPolicy for a principal that does not exist."""
        try:
            found = replace_principals(text, self._require_id)
        except S3Error:
            self._catch_up()  # the principal may just have been created at another node
            found = replace_principals(text, self._require_id)
        return found if self._cluster.state().all_nodes_read(POLICIES_WITH_IDS) else self.ids_to_names(found)

    def _require_id(self, kind: str, principal: str) -> str:
        if kind == "AWS" and UNIQUE_ID.fullmatch(principal):
            found = principal if principal.partition(":")[0] in self._current_arns() else ""
        else:
            found = _find_id(self._cluster.state(), kind, principal)
        if not found:
            message = f'Invalid principal in policy: "{kind}":"{principal[:_ERROR_CHARS_MAX]}"'
            raise malformed_policy(message, value=principal)
        return found

    def ids_to_names(self, text: str) -> str:
        """The text of a stored policy with unique ids replaced by present names. The ids of deleted principals
        remain, as on AWS."""
        return replace_principals(text, self._name_of) if "AIDA" in text or "AROA" in text else text

    def _name_of(self, kind: str, principal: str) -> str:
        if kind != "AWS" or not UNIQUE_ID.fullmatch(principal):
            return principal
        unique_id, colon, session = principal.partition(":")
        found = self._current_arns().get(unique_id, "")
        if not found or not colon:
            return found or principal
        account_id, _, role = found.removeprefix("arn:aws:iam::").partition(":")
        return f"arn:aws:sts::{account_id}:assumed-role/{role.rpartition('/')[2]}/{session}"

    def _current_arns(self) -> Mapping[str, str]:
        state = self._cluster.state()
        if state is not self._state:
            self._arns = {
                entity.unique_id: entity_arn(account.account_id, entity)
                for account in state.accounts.values()
                for entity in chain[User | Role](account.users.values(), account.roles.values())
            }
            self._state = state
        return self._arns


def _find_id(state: ClusterState, kind: str, principal: str) -> str:
    """The stored form of a principal, "" when it does not exist."""
    if kind == "CanonicalUser":
        return principal if principal in state.by_canonical_id else ""
    if kind != "AWS" or principal == "*":
        return principal
    if ACCOUNT_ID.fullmatch(principal):
        return principal if principal in state.by_account_id else ""
    if (root := ACCOUNT_ARN.fullmatch(principal)) is not None:
        # Accounts with a name in place of the 12 digits are of other stores: none can ever exist here.
        return principal if root[1] in state.by_account_id or not root[1].isdigit() else ""
    _, _, _, _, account_id, resource = principal.split(":", 5)
    account = state.accounts.get(state.by_account_id.get(account_id, ""))
    return "" if account is None else _find_id_in_account(account, principal, resource)


def _find_id_in_account(account: Account, principal: str, resource: str) -> str:
    kind, _, path = resource.partition("/")
    if kind == "federated-user":
        return principal  # the name belongs to the session itself
    if kind == "assumed-role":
        name, _, session = path.partition("/")
        role = account.roles.get(name)
        return f"{role.unique_id}:{session}" if role is not None and session else ""
    name = path.rpartition("/")[2]
    found: User | Role | None = account.users.get(name) if kind == "user" else account.roles.get(name)
    return found.unique_id if found is not None and entity_arn(account.account_id, found) == principal else ""
