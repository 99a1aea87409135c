"""A member of a MariaDB Galera cluster: its files, its server process, and its connections to the other members."""
