"""Users, policies and identity providers."""
