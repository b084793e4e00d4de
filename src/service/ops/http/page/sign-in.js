// A browser sends the server no fragment, but keeps it across a redirect. So the view that the URL
// names survives signing in.
document.getElementById("sign-in").action += location.hash;
