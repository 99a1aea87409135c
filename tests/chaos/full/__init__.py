"""Full, unequal and degraded installations on real processes. They need root; see tests/chaos/test_full.py."""
