"""The rows and samples that a preview stores, and the selections that narrow them later."""
