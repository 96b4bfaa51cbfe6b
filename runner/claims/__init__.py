"""Check the claims of the papers (results/published/claims.csv) against runs, with one function per claim."""
