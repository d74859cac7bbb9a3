// Starts Swagger UI on the API's documentation page. The CSP forbids doing this in an inline script.
"use strict";
{
  const domNode = document.getElementById("api-docs");
  // Without `validatorUrl: null`, Swagger UI can send the schema's address to swagger.io.
  window.SwaggerUIBundle({ domNode, url: domNode.dataset.schema, deepLinking: true, validatorUrl: null });
}
