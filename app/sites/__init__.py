"""A second site: the follower of a primary, and the change of their roles. See docs/internals/second-site.md."""
