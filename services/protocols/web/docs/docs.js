// Shows this node's OpenAPI document in Swagger UI.

/** Storage keys under which the node's web page saves the access token and the theme. */
const TOKEN = "mufakat.token";
const THEME = "mufakat.theme";

const theme = localStorage.getItem(THEME) || (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light");
document.documentElement.classList.toggle("dark-mode", theme === "dark");

/**
 * Replaces Swagger UI's layout, which has nested landmarks, a list with only one server, and links inside buttons.
 */
function layout({ React: { createElement: make } }) {
  const Page = ({ getComponent, specSelectors }) => {
    const part = (name, isContainer = true) => make(getComponent(name, isContainer));
    const isThere = specSelectors.loadingStatus() === "success";
    return make("div", { className: "swagger-ui" }, part("SvgAssets", false), make("main", { className: "wrapper" }, part("errors"),
      isThere && make("div", null, part("InfoContainer"), part("AuthorizeBtnContainer"), make("h2", null, "Operations"), part("operations"))));
  };
  return {
    components: { Page, DeepLink: ({ text }) => make("span", null, text) },
    wrapComponents: { TextArea: (Original) => (given) => make(Original, { "aria-label": "Body of the request", ...given }) },
  };
}

const ui = SwaggerUIBundle({
  url: "openapi.json",
  dom_id: "#page",
  plugins: [layout],
  layout: "Page",
  deepLinking: true,
  displayOperationId: true,
  displayRequestDuration: true,
  defaultModelsExpandDepth: -1,
  // By default, Swagger UI sends the document's URL to an external validator.
  validatorUrl: null,
  onComplete() {
    const token = sessionStorage.getItem(TOKEN);
    if (token) ui.preauthorizeApiKey("token", token);
  },
});
