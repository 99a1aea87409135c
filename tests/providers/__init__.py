"""Sign-in with a real Keycloak: `make providers`."""
