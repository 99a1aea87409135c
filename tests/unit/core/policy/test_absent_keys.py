"""Condition keys and variables that never have a value."""

import pytest

from app.cli.admin.policy_warnings import policy_warnings
from app.core.policy.absent_keys import absent_keys
from app.core.policy.claims import normal_ldap_value
from tests.support.identity.identities import allow, trust

ISSUERS = ["id.example.com/realms/Company"]


def conditional(key):
    return allow(Condition={"StringEquals": {key: "x"}})


@pytest.mark.parametrize(
    "key", ["s3:prefix", "aws:PrincipalTag/Team", "LDAP:groups", "jwt:email", "ID.example.com/realms/Company:groups"]
)
def test_key_with_values_is_not_reported(key):
    assert absent_keys(conditional(key), ISSUERS) == absent_keys(allow("*", f"arn:aws:s3:::${{{key}}}"), ISSUERS) == []


@pytest.mark.parametrize(
    ("policy", "finding"),
    [
        (conditional("ldap:group"), "did you mean ldap:groups?"),
        (conditional("aws:SourceVpc"), "aws:sourcevpc never has a value"),
        (conditional("id.example.com:groups"), "no such OIDC provider"),
        (conditional("jwt:jti"), "outside trust policies"),
        (allow("*", "arn:aws:s3:::home/${aws:usrname}/*"), "did you mean aws:username?"),
        (allow("*", "arn:aws:s3:::${aws:username}").replace("2012", "2008"), "variables are replaced only"),
        (trust("*", Condition={"Bool": {"saml:aud": "true"}}), "saml:aud"),
    ],
)
def test_key_without_values_is_reported(policy, finding):
    (line,) = absent_keys(policy, ISSUERS)
    assert finding in line


def test_command_warns_about_policies_in_a_declaration():
    (line,) = policy_warnings({"state": {"group": [{"name": "devs", "inline": {"p": conditional("s3:TlsVersion")}}]}})
    assert line.startswith("devs, statement 1: s3:tlsversion never has a value")


def test_escaped_separators_in_a_dn_stay_distinct():
    assert normal_ldap_value(r"CN=Doe\, J\C3\B6rg , OU = x") == normal_ldap_value(r"cn=doe\2C jörg,ou=x")
    assert normal_ldap_value(r"cn=a\,ou=x") != normal_ldap_value("cn=a,ou=x")
