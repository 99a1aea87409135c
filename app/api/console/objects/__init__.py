"""Console pages for objects: browsing, uploads, copies and deletion."""
