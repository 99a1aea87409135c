"""Admission control: uploads begin at the rate at which the node completes them."""
