"use strict";

// Fills in the storage form from the selected provider's preset. Without JavaScript, the server applies the
// preset when the form is submitted.
(() => {
  const form = document.getElementById("storage_form");
  if (!form || !form.elements.provider) return;
  const { provider, applied_provider: applied, endpoint, region, force_path_style: pathStyle } = form.elements;
  const REGION = "<region>";
  const help = document.querySelector("#id_provider_helptext > div");
  const generalHelp = help.textContent;
  const generalExample = endpoint.placeholder;

  const preset = () => provider.selectedOptions[0].dataset;
  const endpointFor = (name) => (preset().endpoint || "").replace(REGION, name.trim() || REGION);
  let lastRegion = region.value;

  const showHints = () => {
    help.textContent = preset().note || generalHelp;
    endpoint.placeholder = preset().exampleEndpoint || generalExample;
    region.placeholder = preset().example ? `e.g. ${preset().example}` : "";
  };

  provider.addEventListener("change", () => {
    showHints();
    applied.value = provider.value;
    if (!provider.value) return;
    region.value = lastRegion = preset().region;
    endpoint.value = endpointFor(region.value);
    pathStyle.checked = preset().pathStyle === "true";
    form.elements.max_parts.value = preset().maxParts;
  });

  // The endpoint follows the region, unless the user has entered a different endpoint.
  region.addEventListener("input", () => {
    if (endpoint.value === endpointFor(lastRegion)) endpoint.value = endpointFor(region.value);
    lastRegion = region.value;
  });

  showHints();
})();
