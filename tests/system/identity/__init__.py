"""Users, policies, temporary credentials and single sign-on."""
