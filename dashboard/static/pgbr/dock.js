// The strip at the bottom of the window that holds the toasts and the connection indicator. The styles get its
// height as `--dock-height`, and keep sticky bars and the end of the page above it.

export const dock = Object.assign(document.createElement("div"), { id: "dock" });
document.body.append(dock);

new ResizeObserver(() => {
  document.documentElement.style.setProperty("--dock-height", `${Math.ceil(dock.getBoundingClientRect().height)}px`);
}).observe(dock);
