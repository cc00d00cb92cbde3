"""Tables of items of 400 KB, and the ledger against which a test checks them."""
