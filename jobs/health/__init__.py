"""The health of the installation: current problems and the checks of `doctor`."""
