"""`zapfs login`: temporary credentials from an OIDC provider or an LDAP directory."""
