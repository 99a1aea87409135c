"""The sign-in rules of an OIDC provider in requests. Manual: docs/reference/external-identity.md"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from app.api.admin.endpoints import Shape
from app.core.cluster.people import SignInRules


class SignInRulesShape(Shape):
    """How people sign in at a provider. An omitted field is unchanged, and an empty one restores the default.

    `subject_claim`: identifies a person in all clients; by default `oid` for Entra ID, otherwise `sub`.
    `optional_claims`: are empty, and not unknown, when a token lacks them. `userinfo`: also read claims from the
    UserInfo endpoint. `login_client_id`, `login_client_secret`, `login_scopes`: for `zapfs login`, and public.
    """

    subject_claim: str | None = None
    optional_claims: list[str] | None = None
    userinfo: bool | None = None
    login_client_id: str | None = None
    login_client_secret: str | None = None
    login_scopes: str | None = None

    def applied_to(self, rules: SignInRules) -> SignInRules:
        """The rules with the given fields. Another login client does not inherit the secret."""
        given = self.model_dump(include=set(SignInRulesShape.model_fields), exclude_none=True)
        fields: dict[str, Any] = {
            name: value.strip() if isinstance(value, str) else value for name, value in given.items()
        }
        if self.optional_claims is not None:
            names = {name.strip() for text in self.optional_claims for name in text.split(",")}
            fields["optional_claims"] = tuple(sorted(names - {""}))
        if fields.get("login_client_id", rules.login_client_id) != rules.login_client_id:
            fields.setdefault("login_client_secret", "")
        return replace(rules, **fields)

    def with_login_client(self, client_ids: Sequence[str]) -> tuple[str, ...]:
        """Audiences that include the login client, if one is given."""
        client = (self.login_client_id or "").strip()
        return (*client_ids, client) if client and client not in client_ids else tuple(client_ids)
