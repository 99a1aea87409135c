"""IAM's actions on kinds of credentials that no user can have here. Tools ask for them before they delete a user."""

from collections.abc import Mapping
from functools import partial
from typing import Final

from app.api.iam.request import USER, IamAction, IamRequest, ResultValues
from app.core.cluster import User
from app.core.errors import CommandRefused

_OF_USERS: Final = {
    "ListMFADevices": "MFADevices",
    "ListSSHPublicKeys": "SSHPublicKeys",
    "ListServiceSpecificCredentials": "ServiceSpecificCredentials",
    "ListSigningCertificates": "Certificates",
}
_OF_ACCOUNTS: Final = {
    "ListInstanceProfiles": "InstanceProfiles",
    "ListSAMLProviders": "SAMLProviderList",
    "ListServerCertificates": "ServerCertificateMetadataList",
    "ListVirtualMFADevices": "VirtualMFADevices",
}


def _authorize_user(request: IamRequest) -> None:
    if request.text("UserName"):
        request.authorized_entity(User, USER)
    else:
        request.require_allowed(request.call.caller.identity.arn)


def _empty_list(member: str, request: IamRequest) -> ResultValues:
    if request.action in _OF_USERS:
        _authorize_user(request)
    else:
        request.require_allowed("*")
    return {member: [], "IsTruncated": False}


def _no_login_profile(request: IamRequest) -> ResultValues:
    _authorize_user(request)
    raise CommandRefused("NoSuchEntity", "The user has no login profile.")


ABSENT_ACTIONS: Final[Mapping[str, IamAction]] = {
    **{action: partial(_empty_list, member) for action, member in (_OF_USERS | _OF_ACCOUNTS).items()},
    **dict.fromkeys(("GetLoginProfile", "DeleteLoginProfile"), _no_login_profile),
}
