// Starts Swagger UI on the API's documentation page. The CSP forbids doing this in an inline script.
"use strict";
{
  const domNode = document.getElementById("api-docs");
  // Swagger UI puts a link inside each operation's button, where screen readers cannot reach it.
  const withoutNestedLinks = ({ React }) => ({
    components: { DeepLink: ({ text }) => React.createElement("span", null, text) },
  });
  window.SwaggerUIBundle({
    domNode,
    url: domNode.dataset.schema,
    deepLinking: true,
    plugins: [withoutNestedLinks],
    syntaxHighlight: false, // Its colours have too little contrast.
    validatorUrl: null, // Otherwise Swagger UI can send the schema's address to swagger.io.
    onComplete: () => domNode.removeAttribute("aria-busy"),
  });
}
