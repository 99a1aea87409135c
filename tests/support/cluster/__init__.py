"""Control states, managers, Galera and local clusters."""
