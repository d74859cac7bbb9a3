"""The tables of a target, for table restores, repairs and their Undo: catalogs, locks and the journal."""
