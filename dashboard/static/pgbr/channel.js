"use strict";

// Labels the address field for the selected type of notification channel. Without JavaScript, the label
// covers all types.
(() => {
  const type = document.getElementById("id_channel");
  const label = document.querySelector("label[for=id_address]");
  if (!type || !label) return;
  const general = label.textContent;
  const labels = { email: "Email address:", webhook: "Webhook URL:", apprise: "Apprise URL:" };
  const update = () => {
    label.textContent = labels[type.value] || general;
  };
  type.addEventListener("change", update);
  update();
})();
