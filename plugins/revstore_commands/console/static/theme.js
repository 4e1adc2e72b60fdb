// The button that switches between the system's color scheme, light and dark.

const THEMES = ["auto", "light", "dark"];

export function startTheme(button) {
  let theme = THEMES.find((name) => name === localStorage.getItem("theme")) ?? "auto";
  const apply = () => {
    document.documentElement.dataset.theme = theme;
    button.textContent = `Theme: ${theme}`;
  };
  button.addEventListener("click", () => {
    theme = THEMES[(THEMES.indexOf(theme) + 1) % THEMES.length];
    localStorage.setItem("theme", theme);
    apply();
  });
  apply();
}
