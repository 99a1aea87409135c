"""`zapfs admin`: the command definitions and the client of the admin API."""
